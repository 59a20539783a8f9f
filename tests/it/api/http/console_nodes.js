// Starts nodes on loopback for the console's browser tests.

const { execFileSync, spawn } = require('node:child_process');
const { once } = require('node:events');
const { setTimeout: sleep } = require('node:timers/promises');

/** Retries until `check` no longer throws, and returns its result. */
async function eventually(check) {
  const deadline = Date.now() + 40_000;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
      await sleep(200);
    }
  }
}

class Nodes {
  /** Each node takes three of `ports`. Relative paths in options are below `directory`. */
  constructor(binary, directory, ports) {
    Object.assign(this, { binary, directory, ports, started: [] });
  }

  reserve() {
    const [port, peerPort, httpPort] = this.ports.splice(0, 3);
    const address = `127.0.0.1:${port}`;
    return { port, peerPort, httpPort, address, peer: `${address}@${peerPort}` };
  }

  start(options = [], node = this.reserve()) {
    const args = ['--port', node.port, '--peer-port', node.peerPort, '--http-port', node.httpPort, '--dir', node.port,
      '--bind', '127.0.0.1', '--cores', '1', '--spin-us', '0',
      // The browser competes for the CPUs, which must not cause elections.
      '--cluster-election-ms', '1500', ...options];
    node.url = `${options.includes('--http-tls') ? 'https' : 'http'}://127.0.0.1:${node.httpPort}/`;
    node.process = spawn(this.binary, args, { cwd: this.directory, stdio: ['ignore', 'inherit', 'inherit'] });
    const exited = once(node.process, 'exit');
    node.kill = () => {
      node.process.kill('SIGKILL');
      return exited;
    };
    node.call = async (...words) => {
      const request = { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify(words) };
      const { result, error } = await (await fetch(`${node.url}v1/command`, request)).json();
      if (error) throw new Error(error);
      return result;
    };
    node.health = async () => JSON.parse(await node.call('INFO', 'health'));
    this.started.push(node);
    return node;
  }

  startCluster(size, optionsOf = () => []) {
    const nodes = Array.from({ length: size }, () => this.reserve());
    const peers = nodes.map((node) => node.peer).join(',');
    return nodes.map((node, index) => this.start(['--cluster-peers', peers, ...optionsOf(index)], node));
  }

  /** The nodes of a group in a health report, leader first. */
  of(group) {
    const members = [...group.members].sort((a, b) => (b.role === 'leader') - (a.role === 'leader'));
    return members.map((member) => this.started.find((node) => node.address === member.address));
  }

  runTool(...args) {
    execFileSync(this.binary, args, { cwd: this.directory });
  }

  killAll() {
    return Promise.all(this.started.map((node) => node.kill()));
  }
}

module.exports = { Nodes, eventually };
