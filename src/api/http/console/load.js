// What the node is busy with: sampled as long as the page is open.

const SAMPLES = 150;
const samples = [];

async function sample() {
  const commands = [['INFO', 'stats'], ['INFO', 'commandstats'], ['INFO', 'memory'], ['INFO', 'server', 'raft', 'cluster', 'node']];
  if (isAllowed('LATENCY HISTOGRAM')) commands.push(['LATENCY', 'HISTOGRAM']);
  const [stats, calls, memory, info, latencies = {}] = await askAll(commands, AbortSignal.timeout(POLL_TIMEOUT_MS));
  const node = fields(info);
  const named = Object.entries(fields(calls)).map(([name, value]) => [name.slice('cmdstat_'.length), pairs(value)]);
  samples.push({
    at: performance.now() / 1000,
    stats: fields(stats),
    calls: Object.fromEntries(named),
    latencies,
    node,
    memory: fields(memory),
  });
  if (samples.length > SAMPLES) samples.shift();
  const commit = node.quorate_commit ? ` (${node.quorate_commit})` : '';
  document.getElementById('node').textContent = `This node: ${node.raft_role}, version ${node.quorate_version}${commit}, up ${duration(node.uptime_in_seconds)}`;
}

/// What `value` makes of each sample and the one before it, as points of a plot.
function steps(value) {
  const now = samples.at(-1)?.at;
  const points = samples.slice(1).map((sample, at) => [now - sample.at, value(sample, samples[at])]);
  return points.filter((point) => Number.isFinite(point[1]));
}

const rate = (read) => steps((now, before) => Math.max(0, read(now) - read(before)) / (now.at - before.at));

/// Readers of a sample's cumulative histograms, as `[[bound in microseconds, count], ..]`.
const executionTimes = (name) => (one) => one.latencies[name]?.histogram_usec ?? [];
const requestTimes = (kind) => (one) => (one.node[`request_histogram_usec_${kind}`] ?? '').split(',').filter(Boolean).map((pair) => pair.split('=').map(Number));

/// A quantile of what a histogram has gained between two samples, in microseconds.
function quantile(fraction, now, before) {
  const old = new Map(before);
  let [seen, below] = [0, 0];
  const buckets = now.map(([bound, total]) => {
    seen = Math.max(seen, old.get(bound) ?? 0);
    return [bound, total - seen];
  });
  const all = buckets.at(-1)?.[1] ?? 0;
  if (all <= 0) return NaN;
  for (const [bound, total] of buckets) {
    const share = (fraction * all - below) / (total - below);
    if (total >= fraction * all) return (bound / 2) * 2 ** share;
    below = total;
  }
  return NaN;
}

const quantiles = (fraction, read) => steps((now, before) => quantile(fraction, read(now), read(before)));

const latencyPlot = (title, kind) => plot(title, [50, 99].map((percent) => ({ name: `p${percent}`, points: quantiles(percent / 100, requestTimes(kind)) })), time);

/// The commands that were called most in the time that is shown.
function busiest() {
  const [first, last] = [samples[0], samples.at(-1)];
  const calls = Object.entries(last?.calls ?? {}).map(([name, one]) => [name, one.calls - (first.calls[name]?.calls ?? 0)]);
  const called = calls.filter(([, number]) => number > 0).sort((one, other) => other[1] - one[1]);
  return called.slice(0, 6).map(([name]) => name);
}

views.load = {
  title: 'Load',
  needs: 'INFO',
  show() {
    this.plots = h('div', { class: 'plots' });
    this.stages = h('section');
    this.latencies = h('div');
    const note = 'Latency is what the clients of this node wait for: from request to reply, including the disk and the quorum.';
    return [h('p', { class: 'quiet' }, note), this.plots, h('h2', null, 'Latency since startup'), this.latencies, this.stages];
  },
  async refresh() {
    if (!samples.length) await sample();
    const names = busiest();
    const by = (value) => names.map((name) => ({ name, points: value(name) }));
    patch(this.plots,
      latencyPlot('Write latency', 'write'),
      latencyPlot('Read latency', 'read'),
      plot('Commands per second', by((name) => rate((one) => Number(one.calls[name]?.calls ?? 0))), count),
      isAllowed('LATENCY HISTOGRAM') ? plot('Execution time without waiting, p99', by((name) => quantiles(0.99, executionTimes(name))), time) : null,
      plot('Traffic per second', [
        { name: 'received', points: rate((one) => Number(one.stats.total_net_input_bytes)) },
        { name: 'sent', points: rate((one) => Number(one.stats.total_net_output_bytes)) },
      ], bytes),
      plot('Keyspace hits and misses per second', [
        { name: 'hits', points: rate((one) => Number(one.stats.keyspace_hits)) },
        { name: 'misses', points: rate((one) => Number(one.stats.keyspace_misses)) },
      ], count),
    );
    const percentiles = ['p50', 'p99', 'p99.9'];
    patch(this.latencies, table(['Request', ...percentiles.map((name) => `#${name}`)], ['write', 'read'].map((kind) => {
      const values = pairs(samples.at(-1).node[`request_latency_usec_${kind}`] ?? '');
      return [kind, ...percentiles.map((name) => (values[name] > 0 ? time(values[name]) : '-'))];
    })));
    if (!isAllowed('LATENCY STAGES')) return;
    const stages = Object.entries(await askWithTimeout('LATENCY', 'STAGES'));
    const order = ['queue', 'append', 'sync', 'commit', 'apply', 'reply'];
    stages.sort(([one], [other]) => order.indexOf(one) - order.indexOf(other));
    const ns = (value) => time(value / 1000);
    const rows = stages.map(([name, one]) => [name, count(one.count), ns(one.mean_ns), ns(one.p50_ns), ns(one.p99_ns), ns(one.max_ns)]);
    patch(this.stages, h('h2', null, 'Write latency by stage'), table(['Stage', '#Batches', '#Mean', '#p50', '#p99', '#Max'], rows));
  },
};

views.memory = {
  title: 'Memory',
  needs: 'INFO',
  show() {
    this.facts = h('div');
    this.plots = h('div', { class: 'plots' });
    this.databases = h('div');
    return [this.facts, this.plots, h('h2', null, 'Databases'), this.databases];
  },
  async refresh() {
    if (!samples.length) await sample();
    const [{ memory }, keyspace] = [samples.at(-1), fields(await askWithTimeout('INFO', 'keyspace'))];
    patch(this.facts, facts([
      ['Used', bytes(memory.used_memory)],
      ['Limit', memory.maxmemory === '0' ? 'none' : bytes(memory.maxmemory)],
      ['Eviction policy', memory.maxmemory_policy],
      ['RSS', bytes(memory.used_memory_rss)],
      ['System memory', bytes(memory.total_system_memory)],
    ]));
    const level = (name, field) => ({ name, points: steps((now) => Number(now.memory[field])) });
    patch(this.plots,
      plot('Memory', [level('RSS', 'used_memory_rss'), level('used', 'used_memory'), level('dataset', 'used_memory_dataset')], bytes),
      plot('Expired and evicted keys per second', [
        { name: 'expired', points: rate((one) => Number(one.stats.expired_keys)) },
        { name: 'evicted', points: rate((one) => Number(one.stats.evicted_keys)) },
      ], count),
    );
    const rows = Object.entries(keyspace).map(([name, value]) => [name, count(pairs(value).keys), count(pairs(value).expires)]);
    patch(this.databases, table(['Database', '#Keys', '#With TTL'], rows));
  },
};
