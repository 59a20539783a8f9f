// What the JavaScript applications share: the server at argv[2], and waiting for an outcome.

const assert = require('node:assert/strict');

const [host, port] = process.argv[2].split(':');
const PATIENCE_MS = 60_000;

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

async function eventually(what, done) {
  const end = Date.now() + PATIENCE_MS;
  while (!(await done())) {
    assert.ok(Date.now() < end, `timed out waiting for: ${what}`);
    await sleep(20);
  }
}

// Runs the checks at once, and exits: with 0 only if all have passed.
function check(name, ...checks) {
  const timeout = sleep(PATIENCE_MS).then(() => assert.fail('timed out'));
  Promise.race([Promise.all(checks.map((one) => one())), timeout]).then(
    () => {
      console.log(`${name}: all well`);
      process.exit();
    },
    (error) => {
      console.error(error);
      process.exit(1);
    },
  );
}

module.exports = { server: { host, port: Number(port) }, check, eventually, sleep };
