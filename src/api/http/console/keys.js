// Keys, some at a time, and what is in them.

/// Elements that are shown of a value at a time, and bytes of a string.
const PART = 100;
const TEXT = 16384;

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
};

const left = (ms) => (ms == null ? '' : ms < 0 ? 'never' : `in ${duration(Math.ceil(ms / 1000))}`);

views.keys = {
  title: 'Keys',
  needs: 'SCAN',
  show() {
    this.pattern = h('input', { 'aria-label': 'Pattern', placeholder: 'Pattern, e.g. user:*', value: this.pattern?.value ?? '' });
    this.db = h('select', { 'aria-label': 'Database' }, Array.from({ length: 16 }, (_, db) => h('option', { value: db }, `Database ${db}`)));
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
      h('form', { class: 'row', onsubmit: search }, this.pattern, this.db, h('button', null, 'Show')),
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
      const [match, db] = [this.pattern.value || '*', this.db.value];
      let found = [];
      for (let looks = 0; looks < 20 && found.length < 50; looks += 1) {
        const query = new URLSearchParams({ match, db, cursor: this.cursor, count: looks ? 5000 : 100 });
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
    const read = async (command, ...words) => (await post([command, key, ...words], `?db=${db}`)).result;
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
