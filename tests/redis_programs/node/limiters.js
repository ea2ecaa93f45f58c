// A web application that limits the requests for each path: node limiters.js PORT REDIS_URL
import express from "express";
import { rateLimit } from "express-rate-limit";
import Redis from "ioredis";
import { RedisStore } from "rate-limit-redis";
import { RateLimiterRedis, RateLimiterRes } from "rate-limiter-flexible";
import { createClient } from "redis";

const LIMIT = 100;
const WINDOW_SECONDS = 3600;
const [port, url] = process.argv.slice(2);
const log = (error) => console.error(error.message);

const client = await createClient({ url }).on("error", log).connect();
const middleware = rateLimit({
  limit: LIMIT,
  windowMs: WINDOW_SECONDS * 1000,
  keyGenerator: (request) => request.path,
  store: new RedisStore({ sendCommand: (...words) => client.sendCommand(words) }),
});

const storeClient = new Redis(url).on("error", log);
const flexible = new RateLimiterRedis({ storeClient, points: LIMIT, duration: WINDOW_SECONDS });

express()
  .get("/express-rate-limit/:user", middleware, (_request, answer) => answer.end())
  .get("/rate-limiter-flexible/:user", (request, answer, fail) =>
    flexible.consume(request.path).then(
      () => answer.end(),
      (reason) => (reason instanceof RateLimiterRes ? answer.status(429).end() : fail(reason)),
    ),
  )
  .listen(Number(port), "127.0.0.1");
