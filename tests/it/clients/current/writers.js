// Increments counters with ioredis and node-redis at their defaults: `writers.js plain|sentinel ADDRESS..`.
//
// Prints "running" once every writer has made progress, and again after each input line. The line "stop" compares the
// counters with the acknowledgements. Any error that reaches the application ends the process.

const assert = require('node:assert/strict');
const readline = require('node:readline');
const { setTimeout: sleep } = require('node:timers/promises');
const Redis = require('ioredis');
const { createClient, createSentinel } = require('redis');

const [mode, ...addresses] = process.argv.slice(2);
const nodes = addresses.map((address) => address.split(':')).map(([host, port]) => ({ host, port: Number(port) }));
const WRITERS_PER_CLIENT = 3;
const acknowledged = new Map();
const writers = new Map();
// Writers stop once their key starts with this.
let stoppedPrefix = null;

function fail(error) {
  console.error(error);
  process.exit(1);
}

// Returns pairs of a name and a client.
async function connect() {
  if (mode === 'sentinel') {
    // These clients report a Sentinel that is down as an event, and then ask the next one.
    const ignore = () => {};
    const name = 'mymaster';
    return [
      ['ioredis', new Redis({ name, sentinels: nodes }).on('error', ignore)],
      ['node-redis', await createSentinel({ name, sentinelRootNodes: nodes }).on('error', ignore).connect()],
    ];
  }
  const clients = [];
  for (const { host, port } of nodes) {
    clients.push([`ioredis:${host}:${port}`, new Redis(port, host).on('error', fail)]);
    const url = `redis://${host}:${port}`;
    clients.push([`node-redis:${host}:${port}`, await createClient({ url }).on('error', fail).connect()]);
  }
  return clients;
}

// A former leader redirects node-redis for a second before it closes the connection.
async function increment(client, key) {
  for (;;) {
    try {
      return await client.incr(key);
    } catch (error) {
      if (!key.startsWith('node-redis') || !error.message.startsWith('MOVED')) throw error;
      await sleep(20);
    }
  }
}

// A lost or doubled write shows in the next reply.
async function write(client, key) {
  acknowledged.set(key, 0);
  while (stoppedPrefix === null || !key.startsWith(stoppedPrefix)) {
    const reply = await increment(client, key);
    assert.equal(reply, acknowledged.get(key) + 1, key);
    acknowledged.set(key, reply);
    await sleep(Math.random() * 40);
  }
  assert.equal(await increment(client, key), acknowledged.get(key) + 1, key);
}

async function stopWriters(prefix) {
  stoppedPrefix = prefix;
  for (const [key, writer] of writers) {
    if (!key.startsWith(prefix)) continue;
    await writer;
    writers.delete(key);
  }
}

async function awaitProgress() {
  const before = [...acknowledged].filter(([key]) => writers.has(key));
  while (before.some(([key, count]) => acknowledged.get(key) < count + 2)) await sleep(20);
  console.log('running');
}

async function main() {
  for (const [name, client] of await connect()) {
    for (let number = 0; number < WRITERS_PER_CLIENT; number += 1) {
      writers.set(`${name}:${number}`, write(client, `${name}:${number}`).catch(fail));
    }
  }
  await awaitProgress();
  for await (const line of readline.createInterface({ input: process.stdin })) {
    if (line === 'stop') break;
    if (line === 'stop node-redis') await stopWriters('node-redis');
    await awaitProgress();
  }
  await stopWriters('');
  const total = [...acknowledged.values()].reduce((sum, count) => sum + count);
  console.log(`all well ${total}`);
  process.exit(0);
}

main().catch(fail);
