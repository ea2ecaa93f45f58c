<?php
// Runs one of the functions below with Laravel, and prints its result as JSON: laravel.php REDIS_URL FUNCTION [ARGUMENT...]
require 'Illuminate/Cache/autoload.php';
require 'Illuminate/Queue/autoload.php';
require 'Illuminate/Redis/autoload.php';

use Illuminate\Cache\{RedisStore, Repository, TaggedCache};
use Illuminate\Container\Container;
use Illuminate\Queue\RedisQueue;
use Illuminate\Redis\RedisManager;

function tagged(RedisManager $redis, string $tag): TaggedCache
{
    return new Repository(new RedisStore($redis, 'shop-cache-'))->tags($tag);
}

function save(RedisManager $redis, string $tag, int $items): bool
{
    return tagged($redis, $tag)->putMany(array_fill(1, $items, 'cached'), 3600);
}

function count_hits(RedisManager $redis, string $tag, int $items): int
{
    $cache = tagged($redis, $tag);
    return count(array_filter(range(1, $items), fn ($item) => $cache->has("$item")));
}

function flush_tag(RedisManager $redis, string $tag): bool
{
    return tagged($redis, $tag)->flush();
}

// Enters a funnel from within itself until it refuses, and returns the number of admissions.
function fill_funnel(RedisManager $redis, int $limit): int
{
    return $redis->funnel('export')->limit($limit)->block(0)->then(fn () => 1 + fill_funnel($redis, $limit), fn () => 0);
}

// Passes a funnel repeatedly, and returns the number of clients that were inside each time.
function pass_funnel(RedisManager $redis, int $limit, int $rounds): array
{
    $work = function () use ($redis) {
        $inside = $redis->incr('inside');
        usleep(10_000);
        $redis->decr('inside');
        return $inside;
    };
    return array_map(fn () => $redis->funnel('export')->limit($limit)->block(30)->sleep(5)->then($work), range(1, $rounds));
}

function queue(RedisManager $redis): RedisQueue
{
    $queue = new RedisQueue($redis);
    $queue->setContainer(new Container());
    return $queue;
}

function push(RedisManager $redis, string $job): string
{
    return queue($redis)->push($job);
}

// The job is due at once.
function later(RedisManager $redis, string $job): string
{
    return queue($redis)->later(0, $job);
}

function pop(RedisManager $redis): ?string
{
    return queue($redis)->pop()?->getName();
}

$redis = new RedisManager(null, 'phpredis', ['options' => ['prefix' => 'shop-'], 'default' => ['url' => $argv[1]]]);
echo json_encode($argv[2]($redis, ...array_slice($argv, 3)));
