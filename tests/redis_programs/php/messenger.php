<?php
// Symfony Messenger, with the worker of `messenger:consume`: messenger.php work|produce
require 'Psr/Container/autoload.php';
require 'Symfony/Component/EventDispatcher/autoload.php';
require 'Symfony/Component/Messenger/autoload.php';
require 'Symfony/Component/Messenger/Bridge/Redis/autoload.php';
require __DIR__ . '/jobs.php';

use Psr\Container\ContainerInterface;
use Symfony\Component\EventDispatcher\EventDispatcher;
use Symfony\Component\Messenger\Bridge\Redis\Transport\{Connection, RedisTransport};
use Symfony\Component\Messenger\EventListener\SendFailedMessageForRetryListener;
use Symfony\Component\Messenger\Handler\HandlersLocator;
use Symfony\Component\Messenger\Middleware\HandleMessageMiddleware;
use Symfony\Component\Messenger\Retry\MultiplierRetryStrategy;
use Symfony\Component\Messenger\Stamp\DelayStamp;
use Symfony\Component\Messenger\{Envelope, MessageBus, Worker};

class Square
{
    public function __construct(public int $number) {}
}

class OneService implements ContainerInterface
{
    public function __construct(private object $service) {}

    public function get(string $id): object
    {
        return $this->service;
    }

    public function has(string $id): bool
    {
        return true;
    }
}

// The defaults would give a message to another consumer only after an hour.
$options = ['consumer' => getenv('WORKER_NAME'), 'redeliver_timeout' => 20, 'claim_interval' => 5000];
$transport = new RedisTransport(Connection::fromDsn(getenv('REDIS_URL'), $options));

if ($argv[1] === 'work') {
    $handlers = new HandlersLocator([Square::class => [fn (Square $job) => run_job($job->number)]]);
    $events = new EventDispatcher();
    $strategy = new OneService(new MultiplierRetryStrategy());
    $events->addSubscriber(new SendFailedMessageForRetryListener(new OneService($transport), $strategy));
    new Worker(['redis' => $transport], new MessageBus([new HandleMessageMiddleware($handlers)]), $events)->run();
} else {
    produce(fn ($number, $delay) => $transport->send(new Envelope(new Square($number), [new DelayStamp(1000 * $delay)])));
}
