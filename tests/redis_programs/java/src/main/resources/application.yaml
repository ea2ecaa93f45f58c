server.shutdown: immediate
spring.reactor.netty.shutdown-quiet-period: 0s
spring.cloud.gateway.server.webflux.routes:
  - id: limited
    # The gateway itself answers an admitted request with status 200.
    uri: no://op
    predicates:
      - Path=/**
    filters:
      # Three requests at once, and then one an hour.
      - name: RequestRateLimiter
        args:
          redis-rate-limiter.replenishRate: 1
          redis-rate-limiter.requestedTokens: 3600
          redis-rate-limiter.burstCapacity: 10800
