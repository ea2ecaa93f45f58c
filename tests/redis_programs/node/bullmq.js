// BullMQ: node bullmq.js work|produce. queue_load.py describes the protocol.
import { appendFileSync, existsSync, rmSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";
import { Queue, Worker } from "bullmq";

const { REDIS_URL, SENTINEL_PORTS, JOBS_DIRECTORY } = process.env;
const sentinels = SENTINEL_PORTS?.split(" ").map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const connection = sentinels ? { name: "mymaster", sentinels } : { url: REDIS_URL };
const report = (error) => process.stderr.write(`${error}\n`);

async function square({ data: number }) {
  await setTimeout(10);
  if (existsSync(`${JOBS_DIRECTORY}/fail-${number}`)) {
    rmSync(`${JOBS_DIRECTORY}/fail-${number}`);
    throw new Error("planned failure");
  }
  appendFileSync(`${JOBS_DIRECTORY}/runs`, `${number}\n`);
  return number * number;
}

if (process.argv[2] === "work") {
  // With the defaults, a job whose reply was lost would wait for up to a minute.
  const recovery = { lockDuration: 15_000, stalledInterval: 5000 };
  new Worker("squares", square, { connection, concurrency: 4, ...recovery }).on("error", report);
} else {
  const queue = new Queue("squares", { connection }).on("error", report);
  for await (const line of createInterface({ input: process.stdin })) {
    const [verb, word, delay] = line.split(" ");
    const options = { delay: 1000 * delay, attempts: 5, backoff: 1000 };
    const answer =
      verb === "add" ? (await queue.add("square", Number(word), options)).id : (await queue.getJob(word)).returnvalue;
    process.stdout.write(`${answer}\n`);
  }
  await queue.close();
}
