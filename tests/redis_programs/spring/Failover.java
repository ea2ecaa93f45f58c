import io.lettuce.core.ClientOptions;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisException;
import io.lettuce.core.RedisURI;
import io.lettuce.core.SslOptions;
import io.lettuce.core.resource.ClientResources;
import io.lettuce.core.resource.Delay;
import java.io.File;
import java.time.Duration;
import java.util.Scanner;

/** Lettuce in Sentinel mode, as a client of failover.py. */
public class Failover {
    public static void main(String[] arguments) throws InterruptedException {
        // Log lines must not mix with the ports.
        var ports = System.out;
        System.setOut(System.err);
        var token = System.getenv("TOKEN");
        var uri = RedisURI.builder().withSentinelMasterId("mymaster");
        for (var node : System.getenv("SERVERS").split(",")) {
            uri.withSentinel(RedisURI.create((token == null ? "redis://" : "rediss://" + token + "@") + node));
        }
        var delay = Delay.constant(Duration.ofMillis(100));
        var client = RedisClient.create(ClientResources.builder().reconnectDelay(delay).build());
        if (token != null) {
            uri.withSsl(true).withPassword(token.toCharArray());
            var tls = SslOptions.builder().trustManager(new File(System.getenv("CA_FILE"))).build();
            client.setOptions(ClientOptions.builder().sslOptions(tls).build());
        }
        var commands = client.connect(uri.build()).sync();
        for (var lines = new Scanner(System.in); lines.hasNextLine(); lines.nextLine()) {
            while (true) {
                try {
                    commands.incr("lettuce");
                    ports.println(commands.configGet("port").get("port"));
                    break;
                } catch (RedisException failure) {
                    Thread.sleep(50);
                }
            }
        }
    }
}
