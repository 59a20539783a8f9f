// Bull 4, whose scripts publish each change of a job. Any failure is an exception.

const assert = require('node:assert/strict');
const Queue = require('bull');
const { check, eventually, server } = require('./waiting');

// Nothing but a published message completes a job or wakes a delayed one in time.
const settings = { guardInterval: 3_600_000 };
const open = (name) => new Queue(name, { redis: server, settings });

async function events() {
  const [producer, worker] = [open('events'), open('events')];
  const seen = [];
  for (const event of ['completed', 'failed', 'progress']) {
    producer.on(`global:${event}`, (id, value) => seen.push(`${event} ${id} ${value}`));
  }
  await eventually('subscriptions', async () => {
    const names = ['completed', 'failed', 'progress'].map((event) => producer.toKey(event));
    const counts = await producer.client.pubsub('numsub', ...names);
    return !counts.includes(0);
  });
  worker.process(async (job) => {
    if (job.data.fail) throw new Error('as told');
    await job.progress(50);
    return job.data.n * 2;
  });
  const jobs = await producer.addBulk(Array.from({ length: 30 }, (_, n) => ({ data: { n } })));
  const failing = await producer.add({ fail: true });
  const expected = jobs.flatMap((job, n) => [`progress ${job.id} 50`, `completed ${job.id} ${n * 2}`]);
  expected.push(`failed ${failing.id} as told`);
  await eventually('all events', () => seen.length >= expected.length);
  assert.deepEqual(seen, expected);
  assert.equal(await jobs[21].finished(), 42);
  assert.equal((await producer.clean(0, 'completed')).length > 0, true);
}

async function delaysAndRetries() {
  const queue = open('delays');
  const ran = [];
  queue.process(async (job) => {
    ran.push(`${job.data.name} ${job.attemptsMade}`);
    if (job.attemptsMade + 1 < job.opts.attempts) throw new Error('too early');
  });
  await queue.add({ name: 'retried' }, { attempts: 3, backoff: 50, delay: 100 });
  await eventually('three attempts', () => ran.length === 3);
  assert.deepEqual(ran, ['retried 0', 'retried 1', 'retried 2']);
}

async function pauseAndObliterate() {
  const queue = open('paused');
  await queue.pause();
  const ran = [];
  queue.process(async (job) => void ran.push(job.data.name));
  await queue.add({ name: 'last' }, { priority: 9 });
  await queue.add({ name: 'first' }, { priority: 1 });
  assert.equal(await queue.getPausedCount(), 2);
  await queue.resume();
  await eventually('both jobs', async () => (await queue.getCompletedCount()) === 2);
  assert.deepEqual(ran, ['first', 'last']);
  await queue.obliterate({ force: true });
  assert.equal(await queue.getCompletedCount(), 0);
}

check('bull', events, delaysAndRetries, pauseAndObliterate);
