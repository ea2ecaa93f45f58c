// Works on a queue of BullMQ that has many jobs, and prints its counts afterwards:
//   node backlog.js REDIS_URL complete KEPT   completes one job, with `removeOnComplete: KEPT`
//   node backlog.js REDIS_URL drain JOBS      adds so many jobs, and drains the queue
import { once } from "node:events";
import { Queue, Worker } from "bullmq";

const [url, verb, number] = process.argv.slice(2);
const connection = { url };
const queue = new Queue("mail", { connection });
if (verb === "complete") {
  await queue.add("welcome", {}, { removeOnComplete: Number(number) });
  const worker = new Worker("mail", async () => "sent", { connection });
  await Promise.race([once(worker, "completed"), once(worker, "failed").then(([, error]) => Promise.reject(error))]);
  await worker.close();
} else {
  for (let left = Number(number); left > 0; left -= 1000) {
    await queue.addBulk(Array(Math.min(left, 1000)).fill({ name: "welcome", data: {} }));
  }
  await queue.drain();
}
console.log(JSON.stringify(await queue.getJobCounts("waiting", "active", "completed", "failed")));
await queue.close();
