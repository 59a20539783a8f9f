// What all views use: elements, questions to the node, and which view is shown.

/// An element with its attributes, handlers (`onclick`) and content. Text is text, never HTML.
function h(name, attributes, ...content) {
  const element = document.createElement(name);
  for (const [key, value] of Object.entries(attributes ?? {})) {
    if (key.startsWith('on')) element.addEventListener(key.slice(2), value);
    else if (value === true) element.setAttribute(key, '');
    else if (value !== false && value != null) element.setAttribute(key, value);
  }
  element.append(...content.flat().filter((one) => one != null).map((one) => (one instanceof Node ? one : String(one))));
  return element;
}

/// Sends commands as `POST /v1/command` takes them.
const post = (commands, query = '', signal = null) => call(`/v1/command${query}`, {
  signal,
  method: 'POST',
  headers: { 'Content-Type': 'application/json' },
  body: JSON.stringify(commands),
});

/// Parses JSON. An integer that a JavaScript number cannot hold becomes a BigInt.
const parseExactly = (text) => JSON.parse(text, (_, value, context = undefined) => (
  typeof value === 'number' && !Number.isSafeInteger(value) && /^-?\d+$/.test(context?.source ?? '') ? BigInt(context.source) : value));

/// What the API answers; its error is thrown.
async function call(path, options) {
  const fail = () => {
    throw new Error('The node is not responding.');
  };
  // Unlike the page's URL, its origin never has credentials, which `fetch` rejects.
  const response = await fetch(location.origin + path, options).catch(fail);
  const body = parseExactly(await response.text().catch(fail));
  if (!response.ok) throw new Error(body.error);
  return body;
}

/// The reply to one command; its error is thrown.
const ask = async (...words) => (await post(words)).result;

/// About twice as long as `INFO health` takes when other nodes hang.
const POLL_TIMEOUT_MS = 5000;

const askWithTimeout = async (...words) => (await post(words, '', AbortSignal.timeout(POLL_TIMEOUT_MS))).result;

/// Whether the user's ACL allows one of the commands that `ACTIONS` in mod.rs lists.
const isAllowed = (command) => document.body.dataset.allowed.split(',').includes(command);

/// The replies to several; the first error is thrown.
async function askAll(commands, signal) {
  const replies = await post(commands, '', signal);
  const failed = replies.find((reply) => reply.error);
  if (failed) throw new Error(failed.error);
  return replies.map((reply) => reply.result);
}

/// The fields of a text as `INFO` has it.
function fields(text) {
  const lines = (text ?? '').split('\r\n').filter((line) => line.includes(':'));
  return Object.fromEntries(lines.map((line) => [line.slice(0, line.indexOf(':')), line.slice(line.indexOf(':') + 1)]));
}

/// `a=1,b=2` as an object.
const pairs = (text) => Object.fromEntries(text.split(',').map((pair) => pair.split('=')));

/// A string of the node for people: bytes that are no text are shown as such.
function plain(value) {
  if (value == null) return '(nil)';
  if (typeof value !== 'object') return String(value);
  if (!('base64' in value)) return JSON.stringify(value, (_, one) => (typeof one === 'bigint' ? String(one) : one));
  const escape = (c) => (c >= ' ' && c <= '~' ? c : `\\x${c.charCodeAt(0).toString(16).padStart(2, '0')}`);
  return [...atob(value.base64)].map(escape).join('');
}

const round = (value) => (value >= 100 ? value.toFixed(0) : String(Number(value.toPrecision(3))));

function scaled(value, step, units) {
  let at = 0;
  while (Math.abs(value) >= step && at < units.length - 1) {
    value /= step;
    at += 1;
  }
  return `${round(value)}${units[at]}`;
}

const count = (value) => scaled(Number(value), 1000, ['', 'k', 'M', 'G']);
const bytes = (value) => scaled(Number(value), 1024, [' B', ' KiB', ' MiB', ' GiB', ' TiB']);
const time = (us) => scaled(Number(us), 1000, [' µs', ' ms', ' s']);

function duration(seconds) {
  const units = [[86400, 'd'], [3600, 'h'], [60, 'min'], [1, 's']];
  const [size, name] = units.find(([one]) => seconds >= one) ?? units[3];
  return `${Math.floor(seconds / size)} ${name}`;
}

/// A table: the names of its columns (`#` before one of numbers), rows of cells, and the rows' keys for `patch`.
function table(columns, rows, keys = []) {
  const names = columns.map((name) => name.replace('#', ''));
  const kind = (at) => (columns[at].startsWith('#') ? 'number' : null);
  const head = names.map((name, at) => h('th', { scope: 'col', class: kind(at) }, name));
  const cell = (value, at) => (value instanceof Node && value.nodeName === 'TD' ? value : h('td', { class: kind(at) }, value));
  const body = rows.map((row, at) => h('tr', { 'data-key': keys[at] }, row.map(cell)));
  if (!rows.length) body.push(h('tr', null, h('td', { colspan: columns.length, class: 'quiet' }, 'None.')));
  return h('div', { class: 'scroll' }, h('table', null, h('thead', null, h('tr', null, head)), h('tbody', null, body)));
}

const facts = (values) => h('dl', { class: 'facts' }, values.map(([name, value]) => h('div', null, h('dt', null, name), h('dd', null, value))));

/// Asks before something is done that changes the cluster.
function confirmed(question, yes) {
  const dialog = document.getElementById('question');
  document.getElementById('question-text').textContent = question;
  document.getElementById('question-yes').textContent = yes;
  dialog.returnValue = '';
  dialog.showModal();
  return new Promise((done) => dialog.addEventListener('close', () => done(dialog.returnValue === 'yes'), { once: true }));
}

/// The views by their names. Each makes its elements once in `show`, and `refresh` brings them up to date.
/// `draw` is called when the health report changes. A view is offered if the user may run the command that it `needs`.
const views = {};
let present = null;

const refresh = () => present.poll();
const redraw = () => present.draw?.();

function route() {
  const name = location.hash.slice(1);
  if (name === 'content' && present) return;
  const view = views[name] ?? views.cluster;
  for (const link of document.querySelectorAll('#views a')) {
    const is = views[link.hash.slice(1)] === view;
    is ? link.setAttribute('aria-current', 'page') : link.removeAttribute('aria-current');
  }
  document.title = `${view.title} - quorate`;
  present = view;
  document.getElementById('content').replaceChildren(...view.show());
  refresh();
}

function begin() {
  for (const [name, view] of Object.entries(views)) {
    if (view.needs && !isAllowed(view.needs)) delete views[name];
    view.poll = poller(async () => view.refresh?.());
  }
  const links = Object.entries(views).map(([name, view]) => h('a', { href: `#${name}` }, view.title));
  document.getElementById('views').append(...links);
  addEventListener('hashchange', route);
  route();
  for (const poll of isAllowed('INFO') ? [pollHealth, poller(sample)] : [pollHealth]) {
    poll();
    setInterval(poll, 2000);
  }
  setInterval(refresh, 2000);
}
