<?php
// Runs one of the functions below with Symfony, and prints its result as JSON: symfony.php REDIS_URL FUNCTION [ARGUMENT...]
require 'Symfony/Component/Cache/autoload.php';

use Psr\Log\AbstractLogger;
use Symfony\Component\Cache\Adapter\RedisTagAwareAdapter;

// Symfony only logs the errors of its cache.
class ExitOnError extends AbstractLogger
{
    public function log($level, $message, array $context = []): void
    {
        fwrite(STDERR, "$message\n");
        exit(1);
    }
}

function names(int $first, int $count): array
{
    return array_map(fn ($n) => "item$n", range($first, $first + $count - 1));
}

function save(RedisTagAwareAdapter $cache, string $tag, int $first, int $count): bool
{
    $items = iterator_to_array($cache->getItems(names($first, $count)));
    return array_all($items, fn ($item) => $cache->save($item->set('cached')->tag($tag)));
}

function save_together(RedisTagAwareAdapter $cache, string $tag, int $first, int $count): bool
{
    foreach ($cache->getItems(names($first, $count)) as $item) {
        $cache->saveDeferred($item->set('cached')->tag($tag));
    }
    return $cache->commit();
}

function count_hits(RedisTagAwareAdapter $cache, int $first, int $count): int
{
    return count(array_filter(iterator_to_array($cache->getItems(names($first, $count))), fn ($item) => $item->isHit()));
}

function invalidate(RedisTagAwareAdapter $cache, string $tag): bool
{
    return $cache->invalidateTags([$tag]);
}

$cache = new RedisTagAwareAdapter(RedisTagAwareAdapter::createConnection($argv[1]), 'shop');
$cache->setLogger(new ExitOnError());
echo json_encode($argv[2]($cache, ...array_slice($argv, 3)));
