// BullMQ on an ioredis Cluster, from the node at argv[2], while a split moves the slot of the prefix argv[3]. Says
// "running", goes on until it is told a line, and checks that every job ran once. Any error event is a failure.

const assert = require('node:assert/strict');
const { once } = require('node:events');
const { Queue, QueueEvents, Worker } = require('bullmq');
const { Cluster } = require('ioredis');

const [host, port] = process.argv[2].split(':');
const prefix = process.argv[3];
const PATIENCE_MS = 60_000;
// Starting node.js on a busy machine can outlast ioredis' default of one second.
const OPTIONS = { slotsRefreshTimeout: 30_000 };
const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

function fail(error) {
  console.error(error);
  process.exit(1);
}

async function main() {
  const options = () => ({ prefix, connection: new Cluster([{ host, port }], OPTIONS).on('error', fail) });
  const [added, ran, completed] = [[], [], []];
  const queue = new Queue('jobs', options()).on('error', fail);
  const events = new QueueEvents('jobs', { ...options(), lastEventId: '0' }).on('error', fail);
  events.on('completed', ({ returnvalue }) => completed.push(returnvalue));
  const work = async (job) => {
    ran.push(job.data.n);
    return job.data.n;
  };
  new Worker('jobs', work, { ...options(), concurrency: 4 }).on('error', fail);

  let isStopping = false;
  once(process.stdin, 'data').then(() => { isStopping = true; });
  once(events, 'completed').then(() => console.log('running'));
  for (let isLast = false; !isLast; await pause(10)) {
    isLast = isStopping;
    const n = added.length;
    await queue.add('job', { n }, { delay: n % 5 === 4 ? 50 : 0 });
    added.push(n);
  }
  for (const end = Date.now() + PATIENCE_MS; completed.length < added.length && Date.now() < end;) await pause(20);
  for (const seen of [ran, completed]) assert.deepEqual(seen.sort((one, other) => one - other), added);
  assert.equal(await queue.getCompletedCount(), added.length);
  assert.equal(await queue.getJobCountByTypes('waiting', 'active', 'delayed', 'failed'), 0);
  console.log('all well');
  process.exit(0);
}

main().catch(fail);
