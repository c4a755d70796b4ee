// Jobs a second of BullMQ: sent in bulk, and run by one worker with 64 at a time. Called with URL COUNT [TAG].

const { Queue, Worker } = require("bullmq");

const [url, count, tag] = [new URL(process.argv[2]), Number(process.argv[3]), process.argv[4] ?? ""];
const options = { connection: { host: url.hostname, port: Number(url.port), maxRetriesPerRequest: null }, prefix: `${tag}bench-${Date.now()}` };

async function main() {
  const queue = new Queue("work", options);
  const worker = new Worker("work", async (job) => job.data, { ...options, concurrency: 64 });
  await worker.waitUntilReady();
  const ended = new Promise((resolve) => {
    let done = 0;
    worker.on("completed", () => ++done === count && resolve());
  });
  const begun = performance.now();
  for (let first = 0; first < count; first += 100) {
    await queue.addBulk(Array.from({ length: 100 }, (_, at) => ({ name: "job", data: first + at })));
  }
  await ended;
  console.log((1000 * count) / (performance.now() - begun));
  process.exit(0);
}

main();
