// BullMQ: adds and processes jobs while its server is replaced, until the input ends. Every job must complete.
// Arguments: HOST:PORT, and the milliseconds between jobs.

const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");

const [host, port] = process.argv[2].split(":");
const intervalMs = Number(process.argv[3]);
const connection = {
  host,
  port: Number(port),
  maxRetriesPerRequest: null,
  // The settings of docs/guide/switch-from-redis.md.
  retryStrategy: () => 100,
  reconnectOnError: (/** @type {Error} */ error) => (/READONLY|UNBLOCKED/.test(error.message) ? 2 : false),
};

/**
 * @param {import("bullmq").Job<number>} job
 * @returns {Promise<number>}
 */
async function double(job) {
  await sleep(3 * intervalMs);
  return 2 * job.data;
}

/** @returns {Promise<void>} */
async function main() {
  const queue = new Queue("work", { connection });
  const stalls = { lockDuration: 5000, stalledInterval: 1000, maxStalledCount: 100 };
  const worker = new Worker("work", double, { connection, concurrency: 8, ...stalls });
  [queue, worker].forEach((client) => client.on("error", (error) => console.error(error.message)));
  worker.on("completed", (job) => job.data === 5 && console.log("working"));
  process.stdin.resume();

  let added = 0;
  let slowest = 0;
  for (let remaining = 5; remaining > 0; await sleep(intervalMs)) {
    const start = Date.now();
    // A failed call fails the program. The ids make a resent call idempotent.
    await queue.add("double", ++added, { jobId: `job-${added}`, delay: added % 5 ? 0 : 300 });
    slowest = Math.max(slowest, Date.now() - start);
    remaining -= Number(process.stdin.readableEnded);
  }
  while ((await queue.getCompletedCount()) < added) await sleep(50);
  const jobs = await queue.getCompleted();
  assert.equal(new Set(jobs.map((job) => job.data)).size, added);
  assert.ok(jobs.every((job) => job.returnvalue === 2 * job.data));
  console.log(`${added} jobs completed, and the slowest write took ${slowest} ms`);
  process.exit(0);
}

main();
