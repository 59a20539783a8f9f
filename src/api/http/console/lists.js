// The slow log, and who is connected.

views.slow = {
  title: 'Slow log',
  needs: 'SLOWLOG GET',
  show() {
    this.list = h('div');
    return [this.list];
  },
  async refresh() {
    const entries = await askWithTimeout('SLOWLOG', 'GET', 100);
    const rows = entries.map(([, at, us, words, address, name]) => [
      new Date(at * 1000).toLocaleString(),
      time(us),
      h('td', { class: 'wide mono' }, words.map(plain).join(' ')),
      [address, name].filter(Boolean).map(plain).join(' '),
    ]);
    patch(this.list, table(['Time', '#Duration', 'Command', 'Client'], rows));
  },
};

views.clients = {
  title: 'Clients',
  needs: 'CLIENT LIST',
  show() {
    this.list = h('div');
    return [this.list];
  },
  async refresh() {
    const lines = (await askWithTimeout('CLIENT', 'LIST', 'LOCAL', 'yes')).split('\n').filter(Boolean);
    const clients = lines.map((line) => Object.fromEntries(line.split(' ').map((pair) => [pair.slice(0, pair.indexOf('=')), pair.slice(pair.indexOf('=') + 1)])));
    clients.sort((one, other) => other.age - one.age);
    const rows = clients.map((one) => [one.addr, one.name, one.user, one.cmd, one.db, duration(one.age), duration(one.idle), [one['lib-name'], one['lib-ver']].filter(Boolean).join(' ')]);
    patch(this.list, table(['Address', 'Name', 'User', 'Last command', '#Database', '#Age', '#Idle', 'Library'], rows));
  },
};
