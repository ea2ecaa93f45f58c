package example;

import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.redisson.Redisson;
import org.redisson.api.RMapCache;
import org.redisson.api.RedissonClient;
import org.redisson.api.map.event.EntryCreatedListener;
import org.redisson.api.map.event.EntryRemovedListener;
import org.redisson.api.map.event.EntryUpdatedListener;
import org.redisson.config.Config;

/** Checks the listeners of Redisson's RMapCache, which decode their events by the field os of INFO. */
public class CacheEvents {
    public static void main(String[] args) throws InterruptedException {
        // Redisson's threads would keep the process alive after a failure.
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        String[] servers = System.getenv("SERVERS").split(",");
        List<RedissonClient> clients = List.of(connect(servers[0]), connect(servers[1]));
        RMapCache<String, String> listened = clients.get(0).getMapCache("prices");
        RMapCache<String, String> written = clients.get(1).getMapCache("prices");
        BlockingQueue<String> events = new LinkedBlockingQueue<>();
        listened.addListener((EntryCreatedListener<String, String>) event -> events.add("created " + event.getValue()));
        listened.addListener((EntryUpdatedListener<String, String>) event -> events.add("updated " + event.getValue()));
        listened.addListener((EntryRemovedListener<String, String>) event -> events.add("removed " + event.getKey()));
        written.put("tea", "3", 1, TimeUnit.HOURS);
        expect(events, "created 3");
        written.put("tea", "4", 1, TimeUnit.HOURS);
        expect(events, "updated 4");
        written.remove("tea");
        expect(events, "removed tea");
        clients.forEach(RedissonClient::shutdown);
    }

    private static RedissonClient connect(String address) {
        Config config = new Config();
        config.useSingleServer().setAddress("redis://" + address);
        return Redisson.create(config);
    }

    private static void expect(BlockingQueue<String> events, String expected) throws InterruptedException {
        String event = events.poll(30, TimeUnit.SECONDS);
        if (!expected.equals(event)) {
            throw new AssertionError("expected the event " + expected + ", got " + event);
        }
    }
}
