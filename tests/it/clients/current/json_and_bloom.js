// Makes each JSON and Bloom filter call of node-redis: `json_and_bloom.js ADDRESS PROTOCOL`.

const assert = require('node:assert/strict');
const { createClient, RESP_TYPES } = require('redis');

const [address, protocol] = process.argv.slice(2);

// Maps arrive as objects without a prototype.
const expect = async (reply, expected) => assert.deepEqual(JSON.parse(JSON.stringify(await reply)), expected);

async function checkJson(client) {
  const { json } = client;
  const document = { name: 'Zoë', visits: 1, active: true, tags: ['a'], home: { town: 'Köln', floor: null } };
  await expect(json.set('user', '$', document), 'OK');
  await expect(json.set('user', '$', {}, { condition: 'NX' }), null);
  await expect(json.get('user'), document);
  await expect(json.get('user', { path: '$..town' }), ['Köln']);
  await expect(json.get('user', { path: ['$.name', '$.visits'] }), { '$.name': ['Zoë'], '$.visits': [1] });
  await expect(json.get('absent'), null);
  await expect(json.type('user', { path: '$.tags' }), ['array']);
  await expect(json.objKeys('user', { path: '$.home' }), [['town', 'floor']]);
  await expect(json.objLen('user', { path: '$.home' }), [2]);
  await expect(json.numIncrBy('user', '$.visits', 2), [3]);
  await expect(json.numMultBy('user', '$.visits', 0.5), [1.5]);
  await expect(json.toggle('user', '$.active'), [0]);
  await expect(json.strAppend('user', 'b', { path: '$.tags[0]' }), [2]);
  await expect(json.strLen('user', { path: '$.tags[0]' }), [2]);
  await expect(json.arrAppend('user', '$.tags', 'c', { d: 1 }), [3]);
  await expect(json.arrInsert('user', '$.tags', 0, 'first'), [4]);
  await expect(json.arrIndex('user', '$.tags', 'c'), [2]);
  await expect(json.arrPop('user', { path: '$.tags', index: -1 }), [{ d: 1 }]);
  await expect(json.arrTrim('user', '$.tags', 1, 1), [1]);
  await expect(json.arrLen('user', { path: '$.tags' }), [1]);
  await expect(json.merge('user', '$', { home: { town: null }, age: 7 }), 'OK');
  await expect(json.clear('user', { path: '$.tags' }), 1);
  await expect(json.del('user', { path: '$.name' }), 1);
  await expect(json.get('user'), { visits: 1.5, active: false, tags: [], home: { floor: null }, age: 7 });
  assert(await json.debugMemory('user') > 0);
  await assert.rejects(json.set('absent', '$.a', 1));

  // Enough keys to reach every shard.
  const keys = [...'abcdefgh'];
  await expect(json.mSet(keys.map((key) => ({ key, path: '$', value: { key } }))), 'OK');
  await expect(json.mGet([...keys, 'absent'], '$.key'), [...keys.map((key) => [key]), null]);
  await expect(client.multi().json.set('a', '$.n', 1).json.get('a').exec(), ['OK', { key: 'a', n: 1 }]);
  await expect(json.forget('user'), 1);
}

async function checkBloom(client) {
  const { bf } = client;
  await expect(bf.reserve('seen', 0.001, 50, { EXPANSION: 4 }), 'OK');
  await assert.rejects(bf.reserve('seen', 0.001, 50));
  await expect(bf.add('seen', 'a'), true);
  await expect(bf.mAdd('seen', ['a', 'b']), [false, true]);
  await expect(bf.exists('seen', 'b'), true);
  await expect(bf.mExists('seen', ['a', 'z']), [true, false]);
  await expect(bf.card('seen'), 2);
  await expect(bf.insert('fixed', ['a', 'a'], { CAPACITY: 10, ERROR: 0.01, NONSCALING: true }), [true, false]);
  await assert.rejects(bf.insert('absent', 'a', { NOCREATE: true }));
  const { Size: size, ...info } = await bf.info('seen');
  assert(size > 0);
  await expect(info, { Capacity: 50, 'Number of filters': 1, 'Number of items inserted': 2, 'Expansion rate': 4 });

  const binary = client.withTypeMapping({ [RESP_TYPES.BLOB_STRING]: Buffer });
  for (let part = await binary.bf.scanDump('seen', 0); part.iterator; part = await binary.bf.scanDump('seen', part.iterator)) {
    await expect(bf.loadChunk('copy', part.iterator, part.chunk), 'OK');
  }
  await expect(bf.mExists('copy', ['a', 'b', 'z']), [true, true, false]);
}

async function main() {
  const client = await createClient({ url: `redis://${address}`, RESP: Number(protocol) }).connect();
  await client.flushAll();
  await checkJson(client);
  await checkBloom(client);
  await client.close();
  console.log('all well');
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
