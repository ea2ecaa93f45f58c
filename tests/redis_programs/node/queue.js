// Adds a job to a queue of BullMQ, and prints it from a worker: node queue.js REDIS_URL
import { once } from "node:events";
import { Queue, Worker } from "bullmq";

const connection = { url: process.argv[2] };
const queue = new Queue("mail", { connection });
await queue.add("welcome", {});
const worker = new Worker("mail", async (job) => console.log(job.name), { connection });
await once(worker, "completed");
await Promise.all([worker.close(), queue.close()]);
