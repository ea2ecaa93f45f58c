<?php
// A web application that limits the requests for each path with Laravel's rate limiter.
require 'Illuminate/Cache/autoload.php';
require 'Illuminate/Redis/autoload.php';

use Illuminate\Cache\{RateLimiter, RedisStore, Repository};
use Illuminate\Redis\RedisManager;

const LIMIT = 100;
const WINDOW_SECONDS = 3600;

$redis = new RedisManager(null, 'phpredis', ['default' => ['url' => get_cfg_var('redis_url')]]);
$limiter = new RateLimiter(new Repository(new RedisStore($redis)));
$key = $_SERVER['REQUEST_URI'];
// Parallel requests can all pass `tooManyAttempts`, also with Redis, so the count from `hit` is checked too.
$refused = $limiter->tooManyAttempts($key, LIMIT) || $limiter->hit($key, WINDOW_SECONDS) > LIMIT;
http_response_code($refused ? 429 : 200);
