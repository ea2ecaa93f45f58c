<?php
// Laravel's queue, with the worker of `artisan queue:work`: laravel_queue.php work|produce
require 'Illuminate/Events/autoload.php';
require 'Illuminate/Queue/autoload.php';
require 'Illuminate/Redis/autoload.php';
require __DIR__ . '/jobs.php';

use Illuminate\Container\Container;
use Illuminate\Contracts\Debug\ExceptionHandler;
use Illuminate\Events\Dispatcher;
use Illuminate\Queue\{Capsule\Manager, Jobs\Job, Worker, WorkerOptions};
use Illuminate\Redis\RedisManager;

class Square
{
    public function fire(Job $job, int $number): void
    {
        run_job($number);
        $job->delete();
    }
}

class PrintErrors implements ExceptionHandler
{
    public function report(Throwable $e)
    {
        fwrite(STDERR, $e::class . ": {$e->getMessage()}\n");
    }

    public function shouldReport(Throwable $e) {}

    public function render($request, Throwable $e) {}

    public function renderForConsole($output, Throwable $e) {}
}

$app = new Container();
$app->instance('redis', new RedisManager($app, 'phpredis', ['default' => ['url' => getenv('REDIS_URL')]]));
$app->instance('events', new Dispatcher($app));
$app->alias('events', Illuminate\Contracts\Events\Dispatcher::class);
$queues = new Manager($app);
$queues->addConnection(['driver' => 'redis', 'queue' => 'default', 'retry_after' => 20, 'block_for' => 1]);

if ($argv[1] === 'work') {
    $worker = new Worker($queues->getQueueManager(), $app['events'], new PrintErrors(), fn () => false);
    exit($worker->daemon('default', 'default', new WorkerOptions(backoff: 1, sleep: 0, maxTries: 5)));
}
$queue = $queues->getConnection();
produce(fn ($number, $delay) => $delay ? $queue->later($delay, 'Square', $number) : $queue->push('Square', $number));
