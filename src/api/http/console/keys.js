// Keys, some at a time, and what is in them.

/// Elements that are shown of a value at a time, and bytes of a string.
const PART = 100;
const TEXT = 16384;

/// The most memory of a JSON value that is shown whole, and the most members of an object whose names are read.
const JSON_BYTES = 65536;
const JSON_MEMBERS = 10000;

/// The value at a JSONPath: its text if it is small, or else its children, each of which opens in `place`.
async function showJson(place, read, path, from = 0) {
  // Of each match. RESP3 wraps some replies in a second array.
  const each = async (command, at) => [await read(command, at)].flat(Infinity);
  const open = (...where) => showJson(place, read, ...where).catch(showError);
  const [type, ...others] = await each('JSON.TYPE', path);
  const size = (await each('JSON.DEBUG MEMORY', path)).reduce((sum, one) => sum + one, 0);
  const note = (text) => h('p', { class: 'quiet' }, text);
  let shown;
  if (type == null) {
    shown = [note('Nothing is at this path.')];
  } else if (size <= JSON_BYTES) {
    // The node indents, because parsing here would change numbers and the order of members.
    const matches = await read('JSON.GET', 'INDENT', '  ', 'NEWLINE', '\n', 'SPACE', ' ', path);
    shown = [h('pre', null, matches.slice(2, -2).replace(/^ {2}/gm, ''))];
  } else if (!others.length && (type === 'array' || type === 'object')) {
    const [length] = await each(type === 'array' ? 'JSON.ARRLEN' : 'JSON.OBJLEN', path);
    let steps = [];
    if (type === 'array') steps = Array.from({ length: Math.min(PART, length - from) }, (_, at) => from + at);
    else if (length <= JSON_MEMBERS) steps = (await read('JSON.OBJKEYS', path))[0].slice(from, from + PART);
    const child = (step) => h('button', { class: 'plain mono', onclick: () => open(`${path}[${JSON.stringify(step)}]`) }, step);
    shown = [
      note(`An ${type} of ${length} ${type === 'array' ? 'elements' : 'members'}, ${bytes(size)}. ${steps.length ? 'Choose one.' : 'Enter a path.'}`),
      steps.length ? table([type === 'array' ? 'Index' : 'Member'], steps.map((step) => [child(step)])) : null,
      steps.length && from + PART < length ? h('button', { onclick: () => open(path, from + PART) }, 'Next') : null,
    ];
  } else {
    shown = [note(`Too large to show: ${bytes(size)}.`)];
  }
  const input = h('input', { 'aria-label': 'JSONPath', value: path, pattern: '\\$.*', required: true });
  const submit = (event) => {
    event.preventDefault();
    open(input.value);
  };
  place.replaceChildren(h('form', { class: 'row', onsubmit: submit }, input, h('button', null, 'Open')), ...shown.filter(Boolean));
}

/// Of each type: how a part of it is read from a position on, and what is shown. Each answers rows and where the
/// next part begins, if there is one.
const types = {
  async list(read, from) {
    const items = await read('LRANGE', from, from + PART - 1);
    const rows = items.map((item, at) => [from + at, plain(item)]);
    return { columns: ['#Index', 'Element'], rows, next: items.length === PART ? from + PART : null };
  },
  async set(read, from) {
    const [next, items] = await read('SSCAN', from, 'COUNT', PART);
    return { columns: ['Member'], rows: items.map((item) => [plain(item)]), next: next === '0' ? null : next };
  },
  async hash(read, from) {
    const [next, items] = await read('HSCAN', from, 'COUNT', PART);
    const rows = items.flatMap((item, at) => (at % 2 ? [] : [[plain(item), plain(items[at + 1])]]));
    return { columns: ['Field', 'Value'], rows, next: next === '0' ? null : next };
  },
  async zset(read, from) {
    const items = await read('ZRANGE', from, from + PART - 1, 'WITHSCORES');
    const rows = items.map(([member, score]) => [score, plain(member)]);
    return { columns: ['#Score', 'Member'], rows, next: items.length === PART ? from + PART : null };
  },
  async stream(read, from) {
    const items = await read('XRANGE', from || '-', '+', 'COUNT', PART);
    const shown = (words) => words.map(plain).flatMap((word, at) => (at % 2 ? [] : [`${word}: ${plain(words[at + 1])}`])).join('\n');
    const rows = items.map(([id, words]) => [id, h('pre', null, shown(words))]);
    return { columns: ['Entry', 'Fields'], rows, next: items.length === PART ? `(${items.at(-1)[0]}` : null };
  },
  async string(read) {
    const [text, length] = [await read('GETRANGE', 0, TEXT - 1), await read('STRLEN')];
    let shown = plain(text);
    try {
      // Indented only where parsing changes no digit.
      const digits = (json) => json.replace(/\D/g, '');
      const indented = /^[[{]/.test(shown) ? JSON.stringify(JSON.parse(shown), null, 2) : shown;
      if (digits(indented) === digits(shown)) shown = indented;
    } catch { /* It only begins like JSON. */ }
    const rest = length > TEXT ? h('p', { class: 'quiet' }, `The first ${bytes(TEXT)} of ${bytes(length)}.`) : null;
    return { whole: [h('pre', null, shown), rest] };
  },
  async 'ReJSON-RL'(read) {
    const place = h('div');
    await showJson(place, read, '$');
    return { whole: [place] };
  },
  async 'MBbloom--'(read) {
    return { whole: [facts(Object.entries(await read('BF.INFO')).filter(([, value]) => value != null))] };
  },
};

const left = (ms) => (ms == null ? '' : ms < 0 ? 'never' : `in ${duration(Math.ceil(ms / 1000))}`);

views.keys = {
  title: 'Keys',
  needs: 'SCAN',
  show() {
    this.pattern = h('input', { 'aria-label': 'Pattern', placeholder: 'Pattern, e.g. user:*', value: this.pattern?.value ?? '' });
    this.db = h('select', { 'aria-label': 'Database' }, Array.from({ length: 16 }, (_, db) => h('option', { value: db }, `Database ${db}`)));
    this.type = h('select', { 'aria-label': 'Type' }, h('option', { value: '' }, 'Any type'), Object.keys(types).map((name) => h('option', null, name)));
    this.list = h('tbody');
    this.more = h('button', { onclick: () => this.load() }, 'More keys');
    this.value = h('section', { 'aria-live': 'polite', 'aria-label': 'Value' }, h('p', { class: 'quiet' }, 'Choose a key.'));
    const search = (event) => {
      event.preventDefault();
      this.begin();
    };
    const head = ['Key', 'Type', 'Expires', 'Size'].map((name) => h('th', { scope: 'col' }, name));
    const scope = h('p', { class: 'quiet', hidden: true });
    ask('INFO', 'cluster').then(fields).then((info) => {
      scope.hidden = !(info.cluster_groups > 1) || info.cluster_keyspace_scope === 'cluster';
      scope.textContent = `Only the keys of this node's group are listed: slots ${info.cluster_group_slots}.`;
    }, () => {});
    this.begin();
    return [
      h('form', { class: 'row', onsubmit: search }, this.pattern, this.db, this.type, h('button', null, 'Show')),
      scope,
      h('div', { class: 'keys' },
        h('div', null, h('div', { class: 'scroll list' }, h('table', null, h('thead', null, h('tr', null, head)), this.list)), h('p', null, this.more)),
        this.value),
    ];
  },
  begin() {
    this.cursor = '0';
    this.list.replaceChildren();
    this.load();
  },
  /// The next keys: a few looks where the pattern is rare, never all of them.
  async load() {
    const list = this.list;
    this.more.disabled = true;
    try {
      const [match, db, type] = [this.pattern.value || '*', this.db.value, this.type.value];
      let found = [];
      for (let looks = 0; looks < 20 && found.length < 50; looks += 1) {
        const query = new URLSearchParams({ match, db, ...(type && { type }), cursor: this.cursor, count: looks ? 5000 : 100 });
        const page = await call(`/v1/keys?${query}`, { headers: { 'Quorate-Console': '1' } });
        found = found.concat(page.keys);
        this.cursor = page.cursor;
        if (page.cursor === '0') break;
      }
      for (let from = 0; from < found.length; from += 500) {
        const part = found.slice(from, from + 500);
        const known = await this.about(part, db);
        list.append(...part.map((key, at) => this.row(key, db, ...known[at])));
      }
    } catch (error) {
      showError(error);
    }
    this.more.hidden = this.cursor === '0';
    this.more.disabled = false;
  },
  /// Type, time to live, size and encoding of each key. Whoever may not ask for one of these sees the rest.
  async about(keys, db) {
    const asked = keys.flatMap((key) => [['TYPE', key], ['PTTL', key], ['MEMORY', 'USAGE', key], ['OBJECT', 'ENCODING', key]]);
    const known = (await post(asked, `?db=${db}`)).map((reply) => reply.result);
    return keys.map((_, at) => known.slice(4 * at, 4 * at + 4));
  },
  row(key, db, type, ttl, size) {
    const choose = async (event) => {
      for (const other of this.list.querySelectorAll('[aria-pressed=true]')) other.setAttribute('aria-pressed', false);
      event.currentTarget.setAttribute('aria-pressed', true);
      await this.open(key, db);
    };
    const button = h('button', { class: 'plain mono', 'aria-pressed': 'false', onclick: choose }, plain(key));
    return h('tr', null, [button, type ?? '', left(ttl), size == null ? '' : bytes(size)].map((cell) => h('td', null, cell)));
  },
  async open(key, db) {
    const read = async (command, ...words) => (await post([...command.split(' '), key, ...words], `?db=${db}`)).result;
    try {
      const [[type, ttl, size, encoding]] = await this.about([key], db);
      if (type === 'none') {
        this.value.replaceChildren(h('p', null, `${plain(key)} no longer exists.`));
        return;
      }
      const shown = [['Type', type], ['Encoding', encoding], ['Expires', left(ttl)], ['Memory', size && bytes(size)]];
      const content = h('div');
      this.value.replaceChildren(h('h2', { class: 'mono' }, plain(key)), facts(shown.filter(([, value]) => value)), content);
      await this.part(content, types[type ?? 'string'], read, 0);
    } catch (error) {
      showError(error);
    }
  },
  async part(content, type, read, from) {
    const part = await type(read, from);
    if (part.whole) {
      content.append(...part.whole.filter(Boolean));
      return;
    }
    const shown = table(part.columns, part.rows.map((row) => row.map((cell, at) => (at ? h('td', { class: 'wide mono' }, cell) : cell))));
    content.append(shown);
    if (part.next != null) {
      const more = h('button', { onclick: () => { more.remove(); this.part(content, type, read, part.next); } }, 'More');
      content.append(more);
    }
  },
};
