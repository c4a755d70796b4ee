// BullMQ: jobs that are running or waiting during the failover, and jobs that are added after it.

const assert = require("node:assert/strict");
const { Queue, Worker } = require("bullmq");
const { inputEnded, sentinels, sleep } = require("./count");

const options = { connection: { sentinels, name: "mymaster", maxRetriesPerRequest: null } };
const queue = new Queue("work", options);
// ioredis resends unanswered commands after a reconnect, so the ids make adding idempotent.
const job = (data) => ({ name: "double", data, opts: { jobId: `job-${data}` } });
const add = (first, count) => queue.addBulk(Array.from({ length: count }, (_, at) => job(first + at)));

async function double(job) {
  console.log(Date.now());
  await inputEnded;
  return 2 * job.data;
}

async function main() {
  await add(0, 20);
  const worker = new Worker("work", double, { ...options, concurrency: 4, lockDuration: 5000, stalledInterval: 1000 });
  [queue, worker].forEach((client) => client.on("error", (error) => console.error(error.message)));
  await inputEnded;
  await add(20, 20);
  while ((await queue.getCompletedCount()) < 40) await sleep(50);
  const jobs = await queue.getCompleted();
  assert.equal(new Set(jobs.map((job) => job.data)).size, 40);
  assert.ok(jobs.every((job) => job.returnvalue === 2 * job.data));
  process.exit(0);
}

main();
