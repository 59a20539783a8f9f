// Polls and shows the server's verdict on the cluster. The console never computes one.

/// <reference path="types.d.ts" />
/* global askWithTimeout, h, isAllowed, patch, poller, redraw */
/* exported health, healthBadge, pollHealth, verdictPanel */

const health = {
  /** @type {HealthReport | null} The last report. It is kept when a poll fails, for its links to other nodes. */
  report: null,
  receivedAt: new Date(),
  isCurrent: false,
  /** Why the last poll failed. */
  error: '',
};

const pollHealth = poller(async () => {
  try {
    if (!isAllowed('INFO')) {
      health.error = 'This user may not run INFO.';
      return;
    }
    const report = JSON.parse(await askWithTimeout('INFO', 'health'));
    Object.assign(health, { report, receivedAt: new Date(), isCurrent: true, error: '' });
  } catch (error) {
    Object.assign(health, { isCurrent: false, error: error instanceof Error ? error.message : String(error) });
    throw error;
  } finally {
    showHealth();
  }
});

// A hidden page does not poll, so its report is out of date when it is shown again.
document.addEventListener('visibilitychange', () => {
  if (document.hidden) return;
  health.isCurrent = false;
  showHealth();
  pollHealth();
});

/** @returns {string} */
function currentVerdict() {
  if (health.isCurrent && health.report) return health.report.health;
  return health.error ? 'unknown' : 'checking';
}

/** @param {string} word */
const capitalize = (word) => word[0].toUpperCase() + word.slice(1);

/** @param {string} verdict */
const healthBadge = (verdict) => h('span', { class: `badge ${verdict}` }, capitalize(verdict));

function showHealth() {
  const link = document.getElementById('verdict');
  if (link) patch(link, healthBadge(currentVerdict()));
  document.body.classList.toggle('stale', !health.isCurrent);
  redraw();
}

/**
 * Reasons with the same next step share an item.
 * @param {Reason[]} reasons
 */
function reasonList(reasons) {
  const nextSteps = [...new Set(reasons.map((reason) => reason.next_step))];
  return h('ul', null, nextSteps.map((step) => h('li', null,
    reasons.filter((reason) => reason.next_step === step).map((reason) => h('b', null, reason.message)),
    h('p', null, step))));
}

/** @returns {HTMLElement} The verdict, with each reason and its next step. */
function verdictPanel() {
  const { report, error, isCurrent, receivedAt } = health;
  const verdict = currentVerdict();
  const panel = h('section', { class: `verdict ${verdict}`, 'aria-label': 'Cluster health' }, h('h2', null, capitalize(verdict)));
  if (report && isCurrent) {
    panel.append(report.reasons.length ? reasonList(report.reasons) : h('p', null, 'No problems found.'));
    if (report.notes.length) {
      const notes = report.notes.map((note) => h('p', null, note));
      panel.append(h('details', { class: 'quiet' }, h('summary', null, `Notes (${notes.length})`), notes));
    }
  } else if (error) {
    const advice = report && `The state below is from ${receivedAt.toLocaleTimeString()}. Check this node, or open another node's console.`;
    panel.append(h('b', null, error), h('p', null, advice));
  } else {
    panel.append(h('p', null, 'Waiting for the nodes to respond.'));
  }
  return panel;
}
