// ioredis in Sentinel mode, as a client of failover.py.
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";
import { Redis } from "ioredis";

const { SERVERS, TOKEN, CA_FILE } = process.env;
const tls = CA_FILE && { ca: readFileSync(CA_FILE) };
const client = new Redis({
  name: "mymaster",
  sentinels: SERVERS.split(",").map((it) => ({ host: it.split(":")[0], port: Number(it.split(":")[1]) })),
  failoverDetector: true,
  connectTimeout: 500,
  sentinelCommandTimeout: 500,
  disconnectTimeout: 100,
  ...(TOKEN && { password: TOKEN, sentinelPassword: TOKEN, tls, sentinelTLS: tls, enableTLSForSentinelMode: true }),
});
client.on("error", (error) => process.stderr.write(`${error}\n`));

for await (const _ of createInterface({ input: process.stdin })) {
  for (;;) {
    try {
      await client.incr("ioredis");
      process.stdout.write(`${(await client.info("server")).match(/tcp_port:(\d+)/)[1]}\n`);
      break;
    } catch {
      await setTimeout(50);
    }
  }
}
client.disconnect();
