// Jobs per second of BullMQ on the server at port argv[2]: argv[3] jobs, added by 100 while a worker
// does 50 at a time. Prints one line of JSON.
// With argv[4] `one-by-one`, it adds a job only when the last one is done. It prints a line when it is ready, and
// after the argv[3] jobs that each line of input starts.

const { once } = require('node:events');
const { Queue, Worker } = require('bullmq');

const connection = { host: '127.0.0.1', port: Number(process.argv[2]), maxRetriesPerRequest: null };
const WARM_UP = 500;

async function run(name, count) {
  const queue = new Queue(name, { connection, defaultJobOptions: { removeOnComplete: true } });
  const worker = new Worker(name, async (job) => job.data.n, { connection, concurrency: 50 });
  await Promise.all([queue.waitUntilReady(), worker.waitUntilReady()]);
  let done = 0;
  const finished = new Promise((resolve) => {
    worker.on('completed', () => ++done === count && resolve());
  });
  const began = performance.now();
  for (let n = 0; n < count; n += 100) {
    await queue.addBulk(Array.from({ length: 100 }, (_, at) => ({ name: 'job', data: { n: n + at } })));
  }
  await finished;
  const seconds = (performance.now() - began) / 1000;
  await worker.close();
  await queue.obliterate();
  await queue.close();
  return seconds;
}

async function runOneByOne(count) {
  const queue = new Queue('{jobs}', { connection, defaultJobOptions: { removeOnComplete: true } });
  const worker = new Worker('{jobs}', async (job) => job.data.n, { connection });
  const runJobs = async (jobs) => {
    for (let n = 0; n < jobs; n++) {
      await Promise.all([once(worker, 'completed'), queue.add('job', { n })]);
    }
    console.log('done');
  };
  await runJobs(10);
  process.stdin.on('data', () => runJobs(count));
}

async function main() {
  if (process.argv[4] === 'one-by-one') {
    return runOneByOne(Number(process.argv[3]));
  }
  await run('warm-up', WARM_UP);
  console.log(JSON.stringify({ seconds: await run('measured', Number(process.argv[3])) }));
  process.exit();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
