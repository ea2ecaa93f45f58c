package example;

import io.lettuce.core.RedisClient;
import io.lettuce.core.TrackingArgs;
import io.lettuce.core.api.sync.RedisCommands;
import io.lettuce.core.support.caching.CacheAccessor;
import io.lettuce.core.support.caching.CacheFrontend;
import io.lettuce.core.support.caching.ClientSideCaching;
import java.io.IOException;
import java.util.List;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.IntStream;

/**
 * Caches keys with Lettuce's ClientSideCaching, prints "cached", and waits for the end of its input. It then changes
 * the keys through another node, and fails if a cache stays stale.
 */
public class NearCache {
    private static final List<String> KEYS = IntStream.range(0, 20).mapToObj(n -> "price:" + n).toList();

    public static void main(String[] args) throws IOException, InterruptedException {
        String[] servers = System.getenv("SERVERS").split(",");
        RedisClient near = RedisClient.create("redis://" + servers[0]);
        RedisCommands<String, String> writer = RedisClient.create("redis://" + servers[1]).connect().sync();
        KEYS.forEach(key -> writer.set(key, "old"));
        List<CacheFrontend<String, String>> caches = List.of(
                cache(near, TrackingArgs.Builder.enabled()), cache(near, TrackingArgs.Builder.enabled().bcast()));
        caches.forEach(cache -> KEYS.forEach(cache::get));
        System.out.println("cached");
        System.in.readAllBytes();
        KEYS.forEach(key -> writer.set(key, "new"));
        long deadline = System.nanoTime() + 30_000_000_000L;
        while (!stale(caches).equals(List.of(0L, 0L))) {
            if (System.nanoTime() > deadline) {
                System.err.println("stale keys without and with BCAST: " + stale(caches));
                System.exit(1);
            }
            Thread.sleep(50);
        }
        System.exit(0);
    }

    private static CacheFrontend<String, String> cache(RedisClient client, TrackingArgs options) {
        return ClientSideCaching.enable(CacheAccessor.forMap(new ConcurrentHashMap<>()), client.connect(), options);
    }

    private static List<Long> stale(List<CacheFrontend<String, String>> caches) {
        return caches.stream().map(cache -> KEYS.stream().filter(key -> !"new".equals(cache.get(key))).count()).toList();
    }
}
