// ioredis and node-redis with their default retries count with WITH ONCE on the node at argv[2], while that node is
// killed and restarted. On the line "progress", says "running" once every writer has had two more acknowledgements. On
// "stop", compares the counters with the acknowledgements. With --cluster, ioredis is a cluster client, with counters
// in many slots.

const assert = require('node:assert/strict');
const { createInterface } = require('node:readline');
const { setTimeout: sleep } = require('node:timers/promises');
const Redis = require('ioredis');
const { createClient, ErrorReply } = require('redis');

const [host, port] = process.argv[2].split(':');
const RETRYABLE = /^(UNCERTAIN|CLUSTERDOWN|TRYAGAIN|LOADING|NOREPLICAS|EXECABORT)/;
let isStopping = false;

function fail(error) {
  console.error(error);
  process.exit(1);
}

// Both libraries reconnect by themselves after the errors that they emit.
function ioredis() {
  const client = new Redis({ host, port }).on('error', () => {});
  const ways = {
    command: (key, once) => client.call(...once, 'INCR', key),
    transaction: async (key, once) => {
      const replies = await client.pipeline().call('MULTI').call('INCR', key).call(...once, 'EXEC').exec();
      const [error, reply] = replies.at(-1);
      if (error) throw error;
      return reply[0];
    },
  };
  return { name: 'ioredis', ways, get: (key) => client.get(key) };
}

// ioredis finds no keys in a command that it does not know, so it reaches their group by MOVED.
function ioredisCluster() {
  const client = new Redis.Cluster([{ host, port }], { slotsRefreshTimeout: 30_000, enableReadyCheck: false });
  client.on('error', () => {});
  const command = (key, once) => client.call(...once, 'INCR', key);
  const ways = Object.fromEntries(Array.from({ length: 8 }, (_, number) => [number, command]));
  return { name: 'ioredis', ways, get: (key) => client.get(key) };
}

async function nodeRedis() {
  // A killed process may accept one more connection. Version 5.9 ignores its loss during CLIENT SETINFO, and hangs.
  const options = { url: `redis://${host}:${port}`, disableClientInfo: true };
  const client = await createClient(options).on('error', () => {}).connect();
  const ways = {
    command: (key, once) => client.sendCommand([...once, 'INCR', key]),
    transaction: async (key, once) => {
      const pipeline = client.multi().addCommand(['MULTI']).addCommand(['INCR', key]).addCommand([...once, 'EXEC']);
      return (await pipeline.execAsPipeline()).at(-1)[0];
    },
  };
  return { name: 'node-redis', ways, get: (key) => client.get(key) };
}

async function untilKnown(attempt) {
  for (; ; await sleep(50)) {
    try {
      return await attempt();
    } catch (error) {
      const isReply = error instanceof Redis.ReplyError || error instanceof ErrorReply;
      if (error instanceof TypeError || (isReply && !RETRYABLE.test(error.message))) throw error;
    }
  }
}

async function write(client, way, writer) {
  const key = `${client.name}:${way}`;
  for (; !isStopping; await sleep(10)) {
    const count = writer.acknowledged + 1;
    const once = ['WITH', 'ONCE', `{${key}}:${count}`, '600000'];
    assert.equal(await untilKnown(() => client.ways[way](key, once)), count, key);
    writer.acknowledged = count;
  }
  assert.equal(await untilKnown(() => client.get(key)), String(writer.acknowledged), key);
}

async function main() {
  const clients = process.argv.includes('--cluster') ? [ioredisCluster()] : [ioredis(), await nodeRedis()];
  const writers = clients.flatMap((client) =>
    Object.keys(client.ways).map((way) => {
      const writer = { acknowledged: 0 };
      writer.done = write(client, way, writer).catch(fail);
      return writer;
    }),
  );
  for await (const line of createInterface({ input: process.stdin })) {
    if (line !== 'progress') break;
    const before = writers.map((writer) => writer.acknowledged);
    while (writers.some((writer, index) => writer.acknowledged < before[index] + 2)) await sleep(10);
    console.log('running');
  }
  isStopping = true;
  await Promise.all(writers.map((writer) => writer.done));
  console.log('all well');
  process.exit(0);
}

main().catch(fail);
