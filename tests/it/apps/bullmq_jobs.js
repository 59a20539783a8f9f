// BullMQ: a queue's jobs, and a script that runs them on the server at argv[2]; on the nodes at
// argv[2..] while one of them is killed. Any failure is an exception.

const assert = require('node:assert/strict');
const { once } = require('node:events');
const { FlowProducer, Queue, QueueEvents, Worker } = require('bullmq');

const connections = process.argv.slice(2).map((server) => {
  const [host, port] = server.split(':');
  return { host, port: Number(port), maxRetriesPerRequest: null };
});

const PATIENCE_MS = 60_000;
// On a partitioned cluster: the hash tag that begins all keys.
const prefix = process.env.HASH_TAG ?? 'bull';
const opened = [];

// Everything that is made here is closed at the end.
function open(Kind, ...options) {
  const last = typeof options.at(-1) === 'object' ? options.pop() : {};
  const made = new Kind(...options, { connection: connections[0], prefix, ...last });
  opened.push(made);
  return made;
}

async function eventually(what, done) {
  const end = Date.now() + PATIENCE_MS;
  for (;;) {
    const found = await done();
    if (found) return found;
    assert.ok(Date.now() < end, `waited in vain for: ${what}`);
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
}

// A queue, what it tells, and a worker that is told of each job.
async function queueWith(name, work, options = {}) {
  const queue = open(Queue, name);
  // Each job that is waited for is told when it closes.
  queue.setMaxListeners(0);
  const events = open(QueueEvents, name);
  await events.waitUntilReady();
  const worker = open(Worker, name, work, { drainDelay: 1, ...options });
  const result = (job) => job.waitUntilFinished(events, PATIENCE_MS);
  return { queue, events, worker, result };
}

async function results() {
  const { queue, events, result } = await queueWith('results', async (job) => {
    if (job.name === 'fail') throw new Error('as told');
    await job.updateProgress(50);
    await job.log('half of it');
    return job.data.n * 2;
  });
  const progress = once(events, 'progress');
  const job = await queue.add('double', { n: 21 });
  assert.equal(await result(job), 42);
  assert.equal((await progress)[0].data, 50);
  assert.deepEqual((await queue.getJobLogs(job.id)).logs, ['half of it']);
  const many = await queue.addBulk(Array.from({ length: 50 }, (_, n) => ({ name: 'double', data: { n } })));
  assert.deepEqual(await Promise.all(many.map(result)), many.map((_, n) => n * 2));
  const failing = await queue.add('fail', {});
  await assert.rejects(result(failing), /as told/);
  assert.equal(await failing.getState(), 'failed');
  assert.equal((await queue.getJobCounts('completed')).completed, 51);
  assert.equal((await queue.clean(0, 100, 'completed')).length, 51);
}

async function retries() {
  const tried = [];
  const { queue, result } = await queueWith('retries', async (job) => {
    tried.push(Date.now());
    if (job.attemptsMade < 2) throw new Error('too early');
    return job.attemptsMade;
  });
  const backoff = { type: 'exponential', delay: 100 };
  assert.equal(await result(await queue.add('third', {}, { attempts: 3, backoff })), 2);
  assert.ok(tried[1] - tried[0] >= 100 && tried[2] - tried[1] >= 200, tried);
}

async function delays() {
  const ran = [];
  const { queue, result } = await queueWith('delays', async (job) => {
    ran.push(job.name);
    return Date.now();
  });
  const asked = Date.now();
  const late = await queue.add('late', {}, { delay: PATIENCE_MS });
  const early = await queue.add('early', {}, { delay: 200 });
  const removed = await queue.add('removed', {}, { delay: PATIENCE_MS });
  assert.equal(await removed.getState(), 'delayed');
  await removed.remove();
  assert.ok((await result(early)) >= asked + 200);
  const changed = Date.now();
  await late.changeDelay(1000);
  assert.ok((await result(late)) >= changed + 1000);
  assert.deepEqual(ran, ['early', 'late']);
}

async function schedules() {
  const ran = [];
  const { queue } = await queueWith('schedules', async (job) => ran.push(job.data));
  await queue.upsertJobScheduler('often', { every: 100 }, { name: 'tick', data: 'tick' });
  await queue.upsertJobScheduler('yearly', { pattern: '0 0 1 1 *' }, { name: 'year' });
  await eventually('three ticks', () => ran.length >= 3);
  assert.equal((await queue.getJobSchedulers()).length, 2);
  assert.ok(await queue.removeJobScheduler('often'));
  assert.ok(await queue.removeJobScheduler('yearly'));
  assert.equal(await queue.getJobSchedulersCount(), 0);
}

async function priorities() {
  const ran = [];
  const { queue, worker, result } = await queueWith('priorities', async (job) => ran.push(job.name), { autorun: false });
  const jobs = [];
  for (const [name, priority] of [['last', 9], ['second', 5], ['first', 1], ['third', 5]]) {
    jobs.push(await queue.add(name, {}, { priority }));
  }
  jobs.push(await queue.add('at once', {}));
  assert.equal(await queue.getPrioritizedCount(), 4);
  await queue.pause();
  worker.run();
  const none = await Promise.race([result(jobs[0]), new Promise((done) => setTimeout(done, 200, 'none'))]);
  assert.equal(none, 'none');
  assert.ok(await queue.isPaused());
  await queue.resume();
  await Promise.all(jobs.map(result));
  assert.deepEqual(ran, ['at once', 'first', 'second', 'third', 'last']);
}

async function flows() {
  const { result } = await queueWith('flows', async (job) => {
    const values = Object.values(await job.getChildrenValues());
    return values.reduce((sum, value) => sum + value, job.data.n);
  });
  const child = (n, children) => ({ name: `child ${n}`, queueName: 'flows', data: { n }, children });
  const producer = open(FlowProducer);
  const flow = await producer.add(child(1, [child(2), child(3, [child(4), child(5)]), child(6)]));
  assert.equal(await result(flow.job), 21);
  const tree = await producer.getFlow({ id: flow.job.id, queueName: 'flows' });
  assert.equal(tree.children.length, 3);
}

async function limits() {
  const limiter = { max: 2, duration: 300 };
  const { queue, result } = await queueWith('limits', async () => Date.now(), { limiter });
  const jobs = await queue.addBulk(Array.from({ length: 5 }, () => ({ name: 'one', data: {} })));
  const ran = await Promise.all(jobs.map(result));
  // Two at a time: the fifth waits for two periods.
  assert.ok(ran[4] - ran[0] >= 300, ran);
  await queue.add('left', {}, { delay: PATIENCE_MS });
  await queue.add('twice', {}, { jobId: 'same', delay: PATIENCE_MS });
  await queue.add('twice', {}, { jobId: 'same', delay: PATIENCE_MS });
  assert.equal(await queue.getDelayedCount(), 2);
  await queue.obliterate({ force: true });
  assert.equal(await queue.count(), 0);
}

const quick = () =>
  Promise.all([results(), retries(), delays(), schedules(), priorities(), flows(), limits()]);

// A worker at each node. Whoever started this kills a node when it reads "kill", and says so. A job
// whose worker no longer holds it is given to another.
async function survive() {
  const count = 400;
  const done = new Set();
  const work = async (job) => {
    await new Promise((resolve) => setTimeout(resolve, 20));
    done.add(job.data);
  };
  const stalling = { lockDuration: 2000, stalledInterval: 1000, maxStalledCount: 5 };
  for (const connection of connections) {
    const worker = open(Worker, 'survival', work, { connection, concurrency: 2, drainDelay: 1, ...stalling });
    // It says when its connection is lost, and makes another.
    worker.on('error', (error) => console.error(error.message));
  }
  const queue = open(Queue, 'survival');
  queue.on('error', (error) => console.error(error.message));
  const submit = async (from, to) => {
    for (let n = from; n < to; n++) await queue.add('note', n);
  };
  await submit(0, 1);
  await eventually('a first job', () => done.size);
  await submit(1, count / 2);
  console.log('kill');
  const [said] = await once(process.stdin, 'data');
  assert.equal(String(said), 'killed\n');
  await submit(count / 2, count);
  await eventually('all jobs', () => done.size === count);
}

async function main() {
  await (connections.length === 1 ? quick() : survive());
  await Promise.all(opened.map((one) => one.close()));
  console.log('bullmq: all well');
  process.exit();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
