package example;

import java.util.List;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;
import java.util.stream.Stream;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/**
 * Increments counters under Redisson's RLock until it is ended. The arguments name the counters, and each address in the
 * variable SERVERS gets its own clients. For each increment it prints the number of the server, the counter, the new
 * value, and whether the unlock succeeded.
 */
public class LockedCounters {
    private static final int THREADS_PER_SERVER = 3;
    private static final int TIMEOUT_MILLIS = 1500;
    /** The lock of a client whose node has failed is free again after this time. */
    private static final long LEASE_MILLIS = 4000;
    /** Each attempt has its own owner, so that a late unlock cannot release the lock of a later attempt. */
    private static final AtomicLong OWNERS = new AtomicLong();

    /** Only its lock keeps two clients from writing the same value. */
    private record Counter(String name, AtomicLong value) {}

    public static void main(String[] args) {
        // Redisson's threads would keep the process alive after a failure.
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        List<Counter> counters = Stream.of(args).map(name -> new Counter(name, new AtomicLong())).toList();
        String[] addresses = System.getenv("SERVERS").split(",");
        for (int server = 0; server < addresses.length; server++) {
            Config config = new Config();
            config.useSingleServer().setAddress("redis://" + addresses[server]).setTimeout(TIMEOUT_MILLIS)
                .setConnectionMinimumIdleSize(THREADS_PER_SERVER);
            RedissonClient client = Redisson.create(config);
            int number = server;
            for (int thread = 0; thread < THREADS_PER_SERVER; thread++) {
                new Thread(() -> work(number, client, counters)).start();
            }
        }
    }

    private static void work(int server, RedissonClient client, List<Counter> counters) {
        while (true) {
            Counter counter = counters.get(ThreadLocalRandom.current().nextInt(counters.size()));
            RLock lock = client.getLock(counter.name() + ":lock");
            long owner = OWNERS.incrementAndGet();
            long asked = System.nanoTime();
            if (succeeds(() -> lock.tryLockAsync(0, LEASE_MILLIS, TimeUnit.MILLISECONDS, owner).toCompletableFuture().join())) {
                long next = counter.value().get() + 1;
                pause();
                // After a long delay the lease may have ended.
                boolean isHeld = TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - asked) < LEASE_MILLIS / 4;
                if (isHeld) {
                    counter.value().set(next);
                }
                boolean isReleased = succeeds(() -> lock.unlockAsync(owner).toCompletableFuture().join() == null);
                if (isHeld) {
                    System.out.println("wrote " + server + " " + counter.name() + " " + next + " " + isReleased);
                }
            }
            pause();
        }
    }

    private static boolean succeeds(BooleanSupplier call) {
        try {
            return call.getAsBoolean();
        } catch (CompletionException failure) {
            System.err.println(failure.getMessage());
            return false;
        }
    }

    private static void pause() {
        LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(10));
    }
}
