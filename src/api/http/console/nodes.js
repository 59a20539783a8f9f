// The table of all nodes of all groups.

/* global bytes, count, duration, h, health, memberActions, table */
/* exported nodeTable */

/** @param {Member} member */
function nodeName({ id, address, console_url: url }) {
  if (id === health.report?.node_id) return [address, h('small', null, 'this node')];
  return url && /^https?:\/\//.test(url) ? h('a', { href: url, title: "Open this node's console" }, address) : address;
}

/** @param {Member} member */
function nodeState({ incoming_checkpoint: progress, reachable, ready }) {
  /** @type {(color: string, text: string) => HTMLElement} */
  const state = (color, text) => h('span', { class: `state ${color}` }, text);
  if (progress) {
    const percent = progress.percent == null ? '' : `, ${progress.percent} %`;
    const estimate = progress.remaining_ms == null ? '' : `, ${duration(progress.remaining_ms / 1000)} left`;
    return [state('warning', `${progress.phase} a checkpoint`), h('small', null, bytes(progress.bytes) + percent + estimate)];
  }
  if (reachable == null) return state('quiet', 'unknown');
  if (!reachable) return state('bad', 'unreachable');
  return ready ? state('good', 'ready') : state('warning', 'not ready');
}

/**
 * @param {number | null} part
 * @param {number | null} total
 */
const bytesOutOf = (part, total) => (part == null ? null : [bytes(part), total ? h('small', null, `of ${bytes(total)}`) : null]);

/**
 * Columns without any value are omitted.
 * @param {Group[]} groups
 * @returns {HTMLElement}
 */
function nodeTable(groups) {
  const columns = ['Node', 'Group', 'State', 'Role', 'Zone', 'Version', '#Lag (entries)', '#Memory', '#Disk free', '#Actions'];
  const rows = groups.flatMap((group) => group.members.map((member) => {
    const actions = memberActions(group, member);
    return [
      nodeName(member),
      group.id,
      nodeState(member),
      member.role === 'leader' ? h('b', null, member.role) : member.role,
      member.zone,
      member.version && h('span', { title: member.commit }, member.version),
      member.lag_entries == null ? null : count(member.lag_entries),
      bytesOutOf(member.memory_bytes, member.memory_limit_bytes),
      bytesOutOf(member.disk_available_bytes, member.disk_size_bytes),
      actions.length ? h('div', { class: 'row' }, actions) : null,
    ];
  }));
  const shown = [...columns.keys()].filter((index) => rows.some((row) => row[index] != null));
  const nameOf = (/** @type {number} */ index) => columns[index].replace('#', '');
  const cells = rows.map((row) => shown.map((index) => h('td', {
    'data-key': nameOf(index),
    class: columns[index].startsWith('#') ? 'number' : null,
  }, row[index])));
  const addresses = groups.flatMap((group) => group.members.map((member) => member.address));
  return table(shown.map((index) => columns[index]), cells, addresses);
}
