// Errors, which stay on the page until they are dismissed.

/* global h */
/* exported showError, poller */

/** @type {Map<string, HTMLElement>} The time label of each message on the page. */
const shownErrors = new Map();

/**
 * A repeat only updates the time.
 * @param {unknown} error
 */
function showError(error) {
  const message = error instanceof Error ? error.message : String(error);
  const label = shownErrors.get(message) ?? h('span', { class: 'quiet' });
  label.textContent = new Date().toLocaleTimeString();
  if (shownErrors.has(message)) return;
  shownErrors.set(message, label);
  const dismiss = () => {
    const next = row.nextElementSibling?.querySelector('button') ?? document.getElementById('content');
    shownErrors.delete(message);
    row.remove();
    next?.focus({ preventScroll: true });
  };
  const row = h('div', { class: 'row' }, h('p', { role: 'alert' }, message), label, h('button', { onclick: dismiss }, 'Dismiss'));
  document.getElementById('errors')?.prepend(row);
}

/**
 * Wraps a periodic task. Its runs never overlap, and a lasting error is shown once, so that it can be dismissed.
 * @param {() => Promise<void>} task
 * @returns {() => Promise<void>}
 */
function poller(task) {
  let isRunning = false;
  let lastError = '';
  return async () => {
    if (isRunning || document.hidden) return;
    isRunning = true;
    try {
      await task();
      lastError = '';
    } catch (error) {
      if (String(error) !== lastError) showError(error);
      lastError = String(error);
    }
    isRunning = false;
  };
}
