// Actions on the cluster. One is offered only if the user may run it and the server would accept it.

/* global ask, confirmed, h, health, isAllowed, pollHealth, redraw, showError */
/* exported lastAction, memberActions, nodeActions */

const lastAction = { isRunning: false, status: '' };

/** Problems with which a group cannot commit a membership change. */
const BLOCKING_PROBLEMS = ['no_quorum', 'not_joined', 'not_a_member', 'leader_cannot_write', 'forming', 'split_undecided'];

/**
 * @param {string} label
 * @param {string} target
 * @param {string} question
 * @param {string[]} command
 */
async function runAction(label, target, question, command) {
  if (lastAction.isRunning || !(await confirmed(question, label))) return;
  Object.assign(lastAction, { isRunning: true, status: `${label} (${target}): in progress` });
  redraw();
  try {
    lastAction.status = `${label} (${target}): ${await ask(...command)}`;
  } catch (error) {
    lastAction.status = '';
    showError(error);
  }
  lastAction.isRunning = false;
  redraw();
  await pollHealth();
}

/**
 * Whether this node can have `group` execute a RAFT subcommand.
 * @param {Group} group
 * @param {string} subcommand
 */
function canChange(group, subcommand) {
  const { report, isCurrent } = health;
  const local = group.members.find((member) => member.id === report?.node_id);
  /** @param {Reason} reason */
  const blocks = (reason) => BLOCKING_PROBLEMS.includes(reason.kind) && (reason.group == null || reason.group === group.id);
  return isCurrent && isAllowed(`RAFT ${subcommand}`) && group.leader != null && local?.reachable === true && !report?.reasons.some(blocks);
}

/**
 * Whether a majority of `voters` is reachable, and at most half are witnesses.
 * @param {Member[]} voters
 */
function isViableMembership(voters) {
  const reachable = voters.filter((voter) => voter.reachable).length;
  const witnesses = voters.filter((voter) => voter.witness).length;
  return reachable * 2 > voters.length && witnesses * 2 <= voters.length;
}

/** @param {Member} member */
const canLead = (member) => member.role === 'follower' && member.ready;

/**
 * @param {Group} group
 * @param {Member} member
 * @returns {HTMLElement[]}
 */
function memberActions(group, member) {
  const { id, address, role } = member;
  if (id == null) return [];
  const otherVoters = group.members.filter((other) => other !== member && other.role !== 'learner');
  const canPromote = role === 'learner' && member.ready && isViableMembership([...otherVoters, member]);
  // A node that removed itself would take this console with it. A leader transfers leadership first.
  const canRemove = id !== health.report?.node_id && isViableMembership(otherVoters) && (role !== 'leader' || otherVoters.some(canLead));
  /** @type {[boolean, string, string, string][]} */
  const actions = [
    [canLead(member), 'TRANSFER', 'Make leader', `Transfer leadership to ${address}? Commands pause briefly.`],
    [canPromote, 'PROMOTE', 'Promote', `Promote ${address} to voter?`],
    [canRemove, 'REMOVEPEER', 'Remove', `Remove ${address} from the cluster? To return, it must join again.`],
  ];
  return actions.filter(([isPossible, subcommand]) => isPossible && canChange(group, subcommand)).map(([, subcommand, label, question]) =>
    h('button', {
      'data-key': `${subcommand} ${id} ${address}`,
      'aria-label': `${label} ${address}`,
      'aria-disabled': String(lastAction.isRunning),
      onclick: () => runAction(label, address, question, ['RAFT', subcommand, id]),
    }, label));
}

/**
 * Those that are not offered are only hidden, so that typed text survives an election.
 * @param {Group} group This node's group.
 * @returns {HTMLElement[]}
 */
function nodeActions(group) {
  const address = /** @type {HTMLInputElement} */ (
    h('input', { 'aria-label': 'Address of a running node', placeholder: 'host:port of a running node', required: true }));
  /** @param {Event} event */
  const add = (event) => {
    event.preventDefault();
    const target = address.value.trim();
    runAction('Add', target, `Add ${target}? It joins as a learner and becomes a voter once it has caught up.`, ['RAFT', 'ADDPEER', target]);
  };
  const save = () => runAction('Write a checkpoint', 'this node', 'Write a checkpoint on this node? It keeps serving in the meantime.', ['BGSAVE']);
  const state = { 'aria-disabled': String(lastAction.isRunning) };
  return [
    h('form', { class: 'row', onsubmit: add, hidden: !canChange(group, 'ADDPEER') },
      address, h('button', state, group.id == null ? 'Add node' : `Add to group ${group.id}`)),
    h('button', { ...state, onclick: save, hidden: !health.isCurrent || !isAllowed('BGSAVE') }, 'Write a checkpoint'),
  ];
}
