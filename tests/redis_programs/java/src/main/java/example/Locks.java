package example;

import java.util.Arrays;
import java.util.List;
import java.util.concurrent.TimeUnit;
import org.redisson.Redisson;
import org.redisson.api.RAtomicLong;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** Checks Redisson's RLock, with one client for each address in the variable SERVERS. */
public class Locks {
    private static final long LEASE_MILLIS = 3000;
    private static final int ROUNDS = 30;

    public static void main(String[] args) throws InterruptedException {
        // Redisson's threads would keep the process alive after a failure.
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        List<RedissonClient> clients = Arrays.stream(System.getenv("SERVERS").split(",")).map(Locks::connect).toList();
        onlyTheHolderReentersAndUnlocks(clients.get(0).getLock("order"), clients.get(1).getLock("order"));
        theWatchdogRenewsAllLocks(clients.get(0), clients.get(1));
        noUpdateIsLost(clients);
        clients.forEach(RedissonClient::shutdown);
    }

    private static RedissonClient connect(String address) {
        Config config = new Config().setLockWatchdogTimeout(LEASE_MILLIS);
        config.useSingleServer().setAddress("redis://" + address);
        return Redisson.create(config);
    }

    private static void onlyTheHolderReentersAndUnlocks(RLock holder, RLock other) {
        check(holder.tryLock() && holder.tryLock(), "the holder locks twice");
        try {
            other.unlock();
            check(false, "another client cannot unlock");
        } catch (IllegalMonitorStateException expected) {
            check(holder.getHoldCount() == 2, "a refused unlock changes nothing");
        }
        holder.unlock();
        check(!other.tryLock(), "the first unlock keeps the lock");
        holder.unlock();
        check(other.tryLock(), "the second unlock releases the lock");
        check(holder.forceUnlock() && !other.isLocked(), "a forced unlock releases the lock");
    }

    /** The watchdog renews all locks of a client in one script. */
    private static void theWatchdogRenewsAllLocks(RedissonClient holder, RedissonClient other) throws InterruptedException {
        List<String> names = List.of("invoice", "parcel", "refund");
        names.forEach(name -> holder.getLock(name).lock());
        holder.getLock("not renewed").lock(LEASE_MILLIS, TimeUnit.MILLISECONDS);
        check(other.getLock("not renewed").tryLock(30, 30, TimeUnit.SECONDS), "a lock with a fixed lease expires");
        for (String name : names) {
            check(!other.getLock(name).tryLock(), "the watchdog renews " + name);
            holder.getLock(name).unlock();
        }
    }

    private static void noUpdateIsLost(List<RedissonClient> clients) throws InterruptedException {
        List<Thread> threads = clients.stream().map(client -> new Thread(() -> count(client))).toList();
        threads.forEach(Thread::start);
        for (Thread thread : threads) {
            thread.join(60_000);
            check(!thread.isAlive(), "an unlock wakes the waiting clients");
        }
        long total = clients.get(0).getAtomicLong("total").get();
        check(total == ROUNDS * clients.size(), "all updates count, but the total is " + total);
    }

    private static void count(RedissonClient client) {
        RLock lock = client.getLock("counting");
        RAtomicLong total = client.getAtomicLong("total");
        for (int round = 0; round < ROUNDS; round++) {
            // With this lease, only the message that an unlock publishes wakes a waiting client in time.
            lock.lock(1, TimeUnit.HOURS);
            total.set(total.get() + 1);
            lock.unlock();
        }
    }

    private static void check(boolean condition, String expectation) {
        if (!condition) {
            throw new AssertionError("expected that " + expectation);
        }
    }
}
