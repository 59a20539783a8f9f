// Bottleneck, whose limiters hear from its scripts when there is capacity. Any failure is an exception.

const assert = require('node:assert/strict');
const Bottleneck = require('bottleneck');
const Redis = require('ioredis');
const { check, sleep, server } = require('./waiting');

async function limiters(id, options) {
  const shared = { id, datastore: 'ioredis', Redis, clientOptions: server, ...options };
  const all = [];
  for (let n = 0; n < 2; n++) {
    const limiter = new Bottleneck(shared);
    limiter.on('error', (error) => assert.fail(error));
    await limiter.ready();
    all.push(limiter);
  }
  return all;
}

async function concurrency() {
  const all = await limiters('concurrency', { maxConcurrent: 2 });
  let [running, most] = [0, 0];
  const job = async (n) => {
    most = Math.max(most, ++running);
    await sleep(20);
    running--;
    return n;
  };
  const numbers = Array.from({ length: 20 }, (_, n) => n);
  assert.deepEqual(await Promise.all(numbers.map((n) => all[n % 2].schedule(job, n))), numbers);
  assert.ok(most <= 2, `${most} ran at once`);
}

// The job of one limiter starts when the other one adds to the shared reservoir.
async function reservoir() {
  const [one, other] = await limiters('reservoir', { reservoir: 1 });
  await one.schedule(async () => {});
  assert.equal(await other.currentReservoir(), 0);
  let started = false;
  const waiting = other.schedule(async () => (started = true));
  await sleep(100);
  assert.equal(started, false);
  await one.incrementReservoir(1);
  assert.equal(await waiting, true);
}

check('bottleneck', concurrency, reservoir);
