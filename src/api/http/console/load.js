// What the node is busy with: sampled as long as the page is open.

const SAMPLES = 150;
const samples = [];

async function sample() {
  const sections = ['stats', 'commandstats', 'memory', 'server', 'raft'].map((name) => ['INFO', name]);
  const [stats, calls, memory, server, raft, latencies] = await askAll([...sections, ['LATENCY', 'HISTOGRAM']]);
  const named = Object.entries(fields(calls)).map(([name, value]) => [name.slice('cmdstat_'.length), pairs(value)]);
  samples.push({
    at: performance.now() / 1000,
    stats: fields(stats),
    calls: Object.fromEntries(named),
    latencies,
    memory: fields(memory),
  });
  if (samples.length > SAMPLES) samples.shift();
  const node = { ...fields(server), ...fields(raft) };
  const commit = node.quorate_commit ? ` (${node.quorate_commit})` : '';
  document.getElementById('node').textContent = `${node.raft_role}, version ${node.quorate_version}${commit}, up ${duration(node.uptime_in_seconds)}`;
}

/// What `value` makes of each sample and the one before it, as points of a plot.
function steps(value) {
  const now = samples.at(-1)?.at;
  const points = samples.slice(1).map((sample, at) => [now - sample.at, value(sample, samples[at])]);
  return points.filter((point) => Number.isFinite(point[1]));
}

const rate = (read) => steps((now, before) => Math.max(0, read(now) - read(before)) / (now.at - before.at));

/// The time that 99 of 100 calls between two samples took less than, in microseconds.
function slowest(name, now, before) {
  const old = new Map(before.latencies[name]?.histogram_usec ?? []);
  let [seen, below] = [0, 0];
  const buckets = (now.latencies[name]?.histogram_usec ?? []).map(([bound, total]) => {
    seen = Math.max(seen, old.get(bound) ?? 0);
    return [bound, total - seen];
  });
  const all = buckets.at(-1)?.[1] ?? 0;
  if (all <= 0) return NaN;
  for (const [bound, total] of buckets) {
    const share = (0.99 * all - below) / (total - below);
    if (total >= 0.99 * all) return (bound / 2) * 2 ** share;
    below = total;
  }
  return NaN;
}

/// The commands that were called most in the time that is shown.
function busiest() {
  const [first, last] = [samples[0], samples.at(-1)];
  const calls = Object.entries(last?.calls ?? {}).map(([name, one]) => [name, one.calls - (first.calls[name]?.calls ?? 0)]);
  const called = calls.filter(([, number]) => number > 0).sort((one, other) => other[1] - one[1]);
  return called.slice(0, 6).map(([name]) => name);
}

views.load = {
  title: 'Load',
  show() {
    this.plots = h('div', { class: 'plots' });
    this.stages = h('div');
    return [this.plots, h('h2', null, 'Write latency by stage'), this.stages];
  },
  async refresh() {
    if (!samples.length) await sample();
    const names = busiest();
    const by = (value) => names.map((name) => ({ name, points: value(name) }));
    this.plots.replaceChildren(
      plot('Commands per second', by((name) => rate((one) => Number(one.calls[name]?.calls ?? 0))), count),
      plot('Command latency, p99', by((name) => steps((now, before) => slowest(name, now, before))), time),
      plot('Traffic per second', [
        { name: 'received', points: rate((one) => Number(one.stats.total_net_input_bytes)) },
        { name: 'sent', points: rate((one) => Number(one.stats.total_net_output_bytes)) },
      ], bytes),
      plot('Keyspace hits and misses per second', [
        { name: 'hits', points: rate((one) => Number(one.stats.keyspace_hits)) },
        { name: 'misses', points: rate((one) => Number(one.stats.keyspace_misses)) },
      ], count),
    );
    const stages = Object.entries(await ask('LATENCY', 'STAGES'));
    const order = ['queue', 'append', 'sync', 'commit', 'apply', 'reply'];
    stages.sort(([one], [other]) => order.indexOf(one) - order.indexOf(other));
    const ns = (value) => time(value / 1000);
    const rows = stages.map(([name, one]) => [name, count(one.count), ns(one.mean_ns), ns(one.p50_ns), ns(one.p99_ns), ns(one.max_ns)]);
    this.stages.replaceChildren(table(['Stage', '#Batches', '#Mean', '#p50', '#p99', '#Max'], rows));
  },
};

views.memory = {
  title: 'Memory',
  show() {
    this.facts = h('div');
    this.plots = h('div', { class: 'plots' });
    this.databases = h('div');
    return [this.facts, this.plots, h('h2', null, 'Databases'), this.databases];
  },
  async refresh() {
    if (!samples.length) await sample();
    const [{ memory }, keyspace] = [samples.at(-1), fields(await ask('INFO', 'keyspace'))];
    this.facts.replaceChildren(facts([
      ['Used', bytes(memory.used_memory)],
      ['Limit', memory.maxmemory === '0' ? 'none' : bytes(memory.maxmemory)],
      ['Eviction policy', memory.maxmemory_policy],
      ['RSS', bytes(memory.used_memory_rss)],
      ['System memory', bytes(memory.total_system_memory)],
    ]));
    const level = (name, field) => ({ name, points: steps((now) => Number(now.memory[field])) });
    this.plots.replaceChildren(
      plot('Memory', [level('RSS', 'used_memory_rss'), level('used', 'used_memory'), level('dataset', 'used_memory_dataset')], bytes),
      plot('Expired and evicted keys per second', [
        { name: 'expired', points: rate((one) => Number(one.stats.expired_keys)) },
        { name: 'evicted', points: rate((one) => Number(one.stats.evicted_keys)) },
      ], count),
    );
    const rows = Object.entries(keyspace).map(([name, value]) => [name, count(pairs(value).keys), count(pairs(value).expires)]);
    this.databases.replaceChildren(table(['Database', '#Keys', '#With TTL'], rows));
  },
};
