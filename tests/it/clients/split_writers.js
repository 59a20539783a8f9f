// ioredis and node-redis in cluster mode write through a split, from the node at argv[2]. Says "running", goes on until
// it is told a line, and checks every write. Any error that reaches the application is a failure.

const assert = require('node:assert/strict');
const { once } = require('node:events');
const Redis = require('ioredis');
const { createCluster } = require('redis');

const [host, port] = process.argv[2].split(':');
const KEYS = 8;
const SCRIPT = "return redis.call('INCR', KEYS[1])";
// Starting node.js on a busy machine can outlast ioredis' default of one second.
const OPTIONS = { slotsRefreshTimeout: 30_000 };
let isStopping = false;

function fail(error) {
  console.error(error);
  process.exit(1);
}

// Each way to write adds one to a counter, and returns the new value.
function ioredis() {
  const cluster = new Redis.Cluster([{ host, port }], OPTIONS).on('error', fail);
  const last = (replies) => {
    for (const [error] of replies) assert.equal(error, null);
    return replies.at(-1)[1];
  };
  const ways = {
    plain: (key) => cluster.incr(key),
    script: (key) => cluster.eval(SCRIPT, 1, key),
    multi: async (key) => last(await cluster.multi().set(`{${key}}:other`, 1).incr(key).exec()),
  };
  return { name: 'ioredis', ways, get: (key) => cluster.get(key), masters: () => cluster.nodes('master') };
}

// Without a transaction: node-redis 5.9 does not follow MOVED in `multi()`.
async function nodeRedis() {
  const cluster = createCluster({ rootNodes: [{ url: `redis://${host}:${port}` }] }).on('error', fail);
  await cluster.connect();
  const ways = {
    plain: (key) => cluster.incr(key),
    script: (key) => cluster.eval(SCRIPT, { keys: [key] }),
  };
  return { name: 'node-redis', ways, get: (key) => cluster.get(key), masters: () => cluster.masters };
}

// A lost or doubled write shows in the next reply.
async function write(client, way, onRound) {
  const keys = Array.from({ length: KEYS }, (_, n) => `${client.name}:${way}:${n}`);
  let count = 0;
  for (let isLast = false; !isLast; onRound()) {
    isLast = isStopping;
    count += 1;
    await Promise.all(keys.map(async (key) => assert.equal(await client.ways[way](key), count, key)));
    await new Promise((resolve) => setTimeout(resolve, 5));
  }
  for (const key of keys) assert.equal(await client.get(key), String(count), key);
}

async function main() {
  const clients = [ioredis(), await nodeRedis()];
  const writers = [];
  const start = (client, way) => new Promise((onRound) => writers.push(write(client, way, onRound).catch(fail)));
  await Promise.all(clients.flatMap((client) => Object.keys(client.ways).map((way) => start(client, way))));
  console.log('running');
  await once(process.stdin, 'data');
  isStopping = true;
  await Promise.all(writers);
  for (const client of clients) assert.equal(client.masters().length, 2, client.name);
  console.log('all well');
  process.exit(0);
}

main().catch(fail);
