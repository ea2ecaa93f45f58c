package example;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.cloud.gateway.filter.ratelimit.KeyResolver;
import org.springframework.context.annotation.Bean;
import reactor.core.publisher.Mono;

/** A Spring Cloud Gateway that limits the requests for each path. Its route is in application.yaml. */
@SpringBootApplication
public class Gateway {
    /** Starts a gateway for each pair of a port and a Redis URL. They share a JVM to start faster. */
    public static void main(String[] args) {
        for (int n = 0; n < args.length; n += 2) {
            SpringApplication.run(Gateway.class, "--server.port=" + args[n], "--spring.data.redis.url=" + args[n + 1]);
        }
    }

    @Bean
    KeyResolver byPath() {
        return exchange -> Mono.just(exchange.getRequest().getPath().value());
    }
}
