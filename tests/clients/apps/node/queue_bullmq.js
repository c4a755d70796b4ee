// BullMQ: jobs for two workers, with results, a delay, retries and a flow.

const assert = require("node:assert/strict");
const { FlowProducer, Queue, QueueEvents, Worker } = require("bullmq");
const given = require("./given");
const jobs = require("./jobs");
const load = require("./load");

const options = {
  connection: { host: given.host, port: given.port, maxRetriesPerRequest: null, retryStrategy: () => 50 },
  prefix: given.prefix,
};
const queue = new Queue("work", options);

const startWorkers = (more) =>
  jobs
    .numbers(jobs.WORKERS)
    .map((worker) => new Worker("work", (job) => jobs.run(worker, job.data), { ...options, ...more }));

async function main() {
  const workers = startWorkers();
  const events = new QueueEvents("work", options);
  await events.waitUntilReady();
  const completed = new Map();
  events.on("completed", ({ jobId, returnvalue }) => completed.set(jobId, returnvalue));

  const begun = Date.now();
  await queue.add("delayed", given.jobs, { delay: 1000 });
  const retries = { attempts: 3, backoff: { type: "fixed", delay: 10 } };
  const sent = await queue.addBulk(jobs.numbers(given.jobs).map((data) => ({ name: "job", data, opts: retries })));
  await jobs.check(given.jobs + 1);
  await Promise.all(workers.map((worker) => worker.waitUntilReady()));
  assert.equal((await queue.getWorkers()).length, jobs.WORKERS);
  assert.ok(jobs.ran.get(given.jobs)[0] >= begun + 1000, "a delayed job ran too early");
  await given.until(() => completed.size === given.jobs + 1, "an event for each job");
  assert.ok(sent.every((job) => completed.get(job.id) === job.data * 2));

  const flows = new FlowProducer(options);
  const sum = async (job) => Object.values(await job.getChildrenValues()).reduce((one, other) => one + other);
  const parents = new Worker("sums", sum, options);
  const children = [10, 20, 30].map((data) => ({ name: "job", queueName: "work", data }));
  const { job } = await flows.add({ name: "sum", queueName: "sums", children });
  const ended = new QueueEvents("sums", options);
  assert.equal(await job.waitUntilFinished(ended, 10000), 2 * (10 + 20 + 30));
  assert.deepEqual(await queue.getJobCounts("wait", "active", "delayed", "failed"), { wait: 0, active: 0, delayed: 0, failed: 0 });
  await Promise.all([...workers, parents, events, ended, flows, queue].map((one) => one.close()));
  return `${given.jobs} jobs`;
}

async function goOn() {
  // A job whose worker lost its connection is given to another one this soon.
  startWorkers({ lockDuration: 1000, stalledInterval: 300, maxStalledCount: 1000 });
  return load.queue((number) => queue.add("job", number));
}

given.program("bullmq", given.load ? goOn : main);
