// bee-queue, which publishes from scripts and transactions. Any failure is an exception.

const assert = require('node:assert/strict');
const Queue = require('bee-queue');
const { check, eventually, server } = require('./waiting');

async function open(name, options = {}) {
  const queue = new Queue(name, { redis: server, ...options });
  return queue.ready();
}

async function results() {
  const [producer, worker] = await Promise.all([open('results', { isWorker: false }), open('results')]);
  const seen = [];
  producer.on('job succeeded', (id, result) => seen.push(result));
  producer.on('job failed', (id, error) => seen.push(error.message));
  worker.process(async (job) => {
    if (job.data.fail) throw new Error('as told');
    return job.data.n * 2;
  });
  const jobs = Array.from({ length: 30 }, (_, n) => producer.createJob({ n }));
  assert.equal((await producer.saveAll(jobs)).size, 0);
  await producer.createJob({ fail: true }).save();
  await eventually('all results', () => seen.length >= 31);
  assert.deepEqual(seen, [...jobs.map((_, n) => n * 2), 'as told']);
  const { succeeded, failed } = await producer.checkHealth();
  assert.deepEqual([succeeded, failed], [30, 1]);
}

// The script that adds a delayed job publishes when it is due; nothing else wakes the worker in time.
async function delays() {
  const worker = await open('delays', { activateDelayedJobs: true, delayedDebounce: 10 });
  const producer = await open('delays', { isWorker: false });
  const attempts = [];
  worker.process(async () => {
    if (attempts.push(Date.now()) < 3) throw new Error('too early');
  });
  const due = Date.now() + 300;
  await producer.createJob({}).delayUntil(due).retries(2).backoff('fixed', 50).save();
  await eventually('three attempts', () => attempts.length === 3);
  assert.ok(attempts[0] >= due);
}

check('bee-queue', results, delays);
