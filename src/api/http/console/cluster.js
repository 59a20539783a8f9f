// Who leads, who lags, and changes of the cluster.

/// Does something to the cluster once it was confirmed.
async function change(question, yes, ...command) {
  if (!(await confirmed(question, yes))) return;
  try {
    await ask(...command);
    await refresh();
  } catch (error) {
    trouble(error.message);
  }
}

views.cluster = {
  title: 'Cluster',
  show() {
    this.facts = h('div');
    this.groups = h('div');
    this.members = h('div');
    const address = h('input', { 'aria-label': 'Address of a running node', placeholder: 'host:port of a running node', required: true });
    const add = (event) => {
      event.preventDefault();
      change(`Add ${address.value} to the cluster? It joins as a learner and becomes a voter once it has caught up.`, 'Add', 'RAFT', 'ADDPEER', address.value);
    };
    const save = () => change('Write a checkpoint on this node? It keeps serving in the meantime.', 'Write a checkpoint', 'BGSAVE');
    return [
      this.facts,
      this.groups,
      h('h2', null, 'Members'),
      this.members,
      h('h2', null, 'Actions'),
      h('form', { class: 'row', onsubmit: add }, address, h('button', null, 'Add this node')),
      h('p', null, h('button', { onclick: save }, 'Write a checkpoint')),
    ];
  },
  async refresh() {
    const [peers, info, digest] = await askAll([['RAFT', 'PEERS'], ['INFO', 'raft', 'cluster'], ['RAFT', 'DIGEST']]);
    const raft = fields(info);
    const [serves, agree] = [raft.raft_has_quorum === '1', digest.state];
    this.facts.replaceChildren(facts([
      ['Writes', h('span', { class: serves ? 'good' : 'bad' }, serves ? 'accepted' : 'quorum lost')],
      ['Leader', raft.raft_leader_address || 'none'],
      ['Replicas', peers.length < 2 ? 'none' : h('span', { class: agree === 'alarm' ? 'bad' : agree === 'ok' ? 'good' : 'quiet' },
        { ok: `consistent at index ${digest.agreed_index}`, alarm: `divergence detected: ${digest.mismatch}`, unknown: 'not compared yet' }[agree])],
      ['Term', raft.raft_term],
      ['Versions', `cluster ${raft.raft_cluster_version}, this node supports up to ${raft.raft_spoken_version}`],
      ['Commit index', raft.raft_committed_index],
    ]));
    this.groups.replaceChildren(...this.partitioning(raft));
    this.members.replaceChildren(table(['Address', 'Role', 'Reachable', '#Lag', '#Last contact', ''], peers.map((peer) => this.row(peer, raft))));
    if (raft.raft_role !== 'leader') this.members.append(h('p', { class: 'quiet' }, 'Replication lag is shown in the console of the leader.'));
  },
  /// The groups, if there are several.
  partitioning(info) {
    if (!(info.cluster_groups > 1)) return [];
    const groups = Array.from({ length: info.cluster_groups }, (_, at) => pairs(info[`cluster_group${at}`]));
    const rows = groups.map((group) => [
      group.id === info.cluster_group ? `${group.id} (this node)` : group.id,
      group.slots.replaceAll(';', ', ') || 'none',
      group.state === 'ok' ? group.leader : h('span', { class: 'bad' }, 'none'),
      group.members,
      count(group.keys),
      bytes(group.bytes),
    ]);
    const moves = Array.from({ length: info.cluster_moves }, (_, at) => pairs(info[`cluster_move${at}`])).map((move) =>
      [move.slots.replaceAll(';', ', '), move.source, move.target, move.phase, bytes(move.bytes), `${move.percent} %`]);
    return [
      h('h2', null, 'Groups'),
      table(['Group', 'Slots', 'Leader', '#Members', '#Keys', '#Size'], rows),
      ...(moves.length ? [h('h2', null, 'Moves'), table(['Slots', 'From', 'To', 'Phase', '#Sent', '#Done'], moves)] : []),
      h('p', { class: 'quiet' }, info.cluster_keyspace_scope === 'cluster'
        ? `Keys and databases cover all groups. Everything else in this console is about group ${info.cluster_group}.`
        : `Everything else in this console is about group ${info.cluster_group}.`),
    ];
  },
  row(peer, raft) {
    const behind = peer.matched_index == null ? '-' : `${Math.max(0, raft.raft_last_index - peer.matched_index)} entries`;
    const heard = peer.last_contact_ms == null ? '-' : time(peer.last_contact_ms * 1000);
    const id = String(peer.id);
    const does = (text, question, ...command) =>
      h('button', { 'aria-label': `${text} ${peer.address}`, onclick: () => change(question, text, 'RAFT', ...command, id) }, text);
    const actions = [];
    if (peer.role === 'follower') {
      actions.push(does('Make leader', `Transfer leadership to ${peer.address}? Commands pause briefly.`, 'TRANSFER'));
    }
    if (peer.role === 'learner') {
      actions.push(does('Promote', `Promote ${peer.address} to voter?`, 'PROMOTE'));
    }
    if (id !== raft.raft_node_id) {
      actions.push(does('Remove', `Remove ${peer.address} from the cluster? To return, it must join again.`, 'REMOVEPEER'));
    }
    const reached = h('span', { class: peer.reachable ? 'good' : 'bad' }, peer.reachable ? 'yes' : 'no');
    return [peer.address, peer.role, reached, behind, heard, h('div', { class: 'row' }, actions)];
  },
};
