// The cluster view: the verdict, groups, nodes and recent events.

/* global askWithTimeout, bytes, count, duration, facts, h, health, healthBadge, isAllowed, lastAction, nodeActions,
   nodeTable, patch, samples, table, verdictPanel, views */

/** Older events are collapsed. */
const EVENTS_SHOWN = 5;

/** @type {(title: string, ...content: Content[]) => HTMLElement} */
const section = (title, ...content) => h('section', { 'aria-label': title, 'data-key': title }, h('h2', null, title), ...content);

/** @param {string} text */
const quiet = (text) => h('span', { class: 'quiet' }, text);

const clusterView = {
  title: 'Cluster',
  root: h('div', { class: 'cluster' }),
  /** @type {Digest | null} */
  digest: null,
  show() {
    this.draw();
    return [this.root];
  },
  async refresh() {
    if (!isAllowed('RAFT DIGEST')) return;
    this.digest = await askWithTimeout('RAFT', 'DIGEST');
    this.draw();
  },
  draw() {
    const { report } = health;
    if (!report) return patch(this.root, verdictPanel());
    const groups = report.groups ?? [report];
    const local = groups.find((group) => group.members.some((member) => member.id === report.node_id)) ?? report;
    patch(this.root,
      verdictPanel(),
      this.summary(report, groups, local),
      report.groups ? this.groups(groups, local) : null,
      this.moves(groups),
      section('Nodes', nodeTable(groups), h('div', { class: 'row actions' }, nodeActions(local), h('span', { role: 'status' }, lastAction.status))),
      this.events(report.events));
  },
  /**
   * @param {HealthReport} report
   * @param {Group[]} groups
   * @param {Group} local
   */
  summary(report, groups, local) {
    const members = groups.flatMap((group) => group.members);
    const scope = local.id == null ? '' : `, group\u00a0${local.id}`;
    const supported = Number(samples.at(-1)?.node.raft_spoken_version);
    return facts([
      ['Nodes ready', `${members.filter((member) => member.ready).length} of ${members.length}`],
      ...(report.groups ? [] : [['Last backup', this.backup(report)], ['Archive', this.archive(report)]]),
      ...(isAllowed('RAFT DIGEST') && local.members.length > 1 ? [[`Replicas${scope}`, this.consistency()]] : []),
      [`Commit index${scope}`, [report.committed_index ?? '-', h('small', null, `term ${report.term ?? '-'}`)]],
      ['Cluster version', [report.cluster_version ?? '-', supported > (report.cluster_version ?? 0) ? h('small', null, `this node supports ${supported}`) : null]],
    ]);
  },
  consistency() {
    if (this.digest?.state === 'alarm') return h('span', { class: 'bad' }, 'diverged');
    return this.digest?.state === 'ok' ? ['consistent', h('small', null, `at index ${this.digest.agreed_index}`)] : quiet('not compared');
  },
  /**
   * A node that has not responded may be the one with the setting.
   * @param {Group} group
   */
  absent: (group) => quiet(group.members.length && group.members.every((member) => member.version) ? 'off' : 'unknown'),
  /** @param {Group} group */
  backup(group) {
    if (!group.backup) return this.absent(group);
    const { last_age_seconds: age, last_bytes: size, failing } = group.backup;
    const detail = failing ? h('small', { class: 'bad' }, 'failing') : h('small', null, size && bytes(size));
    return [age == null ? 'none yet' : `${duration(age)} ago`, detail];
  },
  /** @param {Group} group */
  archive(group) {
    if (!group.archive) return this.absent(group);
    const { lag_seconds: lag, has_base: hasBase, gaps } = group.archive;
    return [`${duration(lag)} behind`, h('small', null, !hasBase ? 'no base yet' : gaps ? `gaps: ${gaps}` : 'no gaps')];
  },
  /**
   * @param {Group[]} groups
   * @param {Group} local
   */
  groups(groups, local) {
    /** @param {number[]} slots */
    const ranges = (slots) => slots.flatMap((first, at) => (at % 2 ? [] : [`${first}-${slots[at + 1]}`])).join(', ');
    const rows = groups.map((group) => [
      group.id,
      healthBadge(health.isCurrent ? group.health : 'unknown'),
      h('td', { class: 'wide' }, ranges(group.slots ?? []) || 'none'),
      group.leader ?? h('span', { class: 'bad' }, 'none'),
      this.backup(group),
      this.archive(group),
      group.keys == null ? '-' : count(group.keys),
      group.bytes == null ? '-' : bytes(group.bytes),
    ]);
    const keyScope = samples.at(-1)?.node.cluster_keyspace_scope === 'cluster' ? 'all groups' : 'only this group';
    return section('Groups',
      table(['Group', 'Health', 'Slots', 'Leader', 'Last backup', 'Archive', '#Keys', '#Size'], rows),
      local.id == null ? null : h('p', { class: 'quiet' },
        `This node is in group ${local.id}. Its keys and databases cover ${keyScope}. To change another group, open one of its nodes.`));
  },
  /** @param {Group[]} groups */
  moves(groups) {
    const rows = groups.flatMap(({ id, move }) => (!move ? [] : [[
      move.slots, id, move.target, move.phase, bytes(move.bytes ?? 0), `${move.percent ?? 0} %`, move.remaining_ms == null ? '-' : duration(move.remaining_ms / 1000),
    ]]));
    return rows.length ? section('Moves', table(['Slots', 'From', 'To', 'Phase', '#Sent', '#Done', '#Remaining'], rows)) : null;
  },
  /** @param {ClusterEvent[]} events */
  events(events) {
    /** @param {ClusterEvent[]} part */
    const list = (part) => h('ol', { class: 'events' }, part.map((event) => h('li', { 'data-key': event.time_ms },
      quiet(new Date(event.time_ms).toLocaleString([], { dateStyle: 'short', timeStyle: 'medium' })),
      quiet(event.member),
      h('span', { class: event.level === 'warning' ? 'warning' : null }, event.message))));
    const older = events.slice(EVENTS_SHOWN);
    return section('Recent events',
      events.length ? list(events.slice(0, EVENTS_SHOWN)) : quiet('None.'),
      older.length ? h('details', null, h('summary', { class: 'quiet' }, `${older.length} more`), list(older)) : null);
  },
};

views.cluster = clusterView;
