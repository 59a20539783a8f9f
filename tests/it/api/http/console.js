// Opens each view of the console in Chromium, as its users do: wide and narrow, light and dark, by keyboard.
// Arguments: the console's address, and, where pictures are wanted, a folder for them.

const assert = require('node:assert/strict');
const { chromium } = require('playwright-core');

const [address, pictures] = process.argv.slice(2);

/// Each view with what it has to show of the data that the test wrote.
const VIEWS = {
  Cluster: ['Healthy', 'leader', '1 of 1'],
  Load: ['Commands per second', 'Write latency by stage', 'sync'],
  Memory: ['Limit', 'db0'],
  'Slow log': ['debug'],
  Clients: ['Last command', 'watcher'],
  Keys: ['user:1', 'hash'],
  'Command line': [],
};

/// Each key with what people are to see of it.
const VALUES = {
  'user:1': ['name', 'ada'],
  queue: ['first', 'second'],
  tags: ['red'],
  scores: ['2.5', 'ada'],
  events: ['kind: login'],
  json: ['"deep": ['],
  document: ['"z": 1.0,', '18446744073709551615'],
  seen: ['Capacity', '100'],
  large: ['An object of 2 members'],
  '\\xff\\x00': ['binary'],
};

async function main() {
  const browser = await chromium.launch({ executablePath: '/usr/bin/chromium', args: ['--no-sandbox'] });
  const troubles = [];
  const open = async (width, colorScheme) => {
    const context = await browser.newContext({ viewport: { width, height: 800 }, colorScheme });
    const page = await context.newPage();
    page.setDefaultTimeout(30_000);
    page.on('pageerror', (error) => troubles.push(String(error)));
    page.on('console', (message) => message.type() === 'error' && troubles.push(message.text()));
    page.on('request', (request) => request.url().startsWith(address) || request.url().startsWith('data:') || troubles.push(request.url()));
    await page.goto(address);
    return page;
  };
  const see = (page, text) => page.locator('#content').getByText(text).and(page.locator(':visible')).first().waitFor();

  for (const [width, scheme] of [[1280, 'light'], [360, 'dark']]) {
    const page = await open(width, scheme);
    for (const [name, texts] of Object.entries(VIEWS)) {
      await page.getByRole('link', { name, exact: true }).click();
      for (const text of texts) await see(page, text);
      await page.locator('header').getByText('Healthy').waitFor();
      const spills = await page.evaluate(() => document.documentElement.scrollWidth > innerWidth);
      assert(!spills, `${name} is wider than ${width}`);
      if (pictures) await page.screenshot({ path: `${pictures}/${name.replace(' ', '-')}-${width}.png`, fullPage: true });
    }
    await page.close();
  }

  const page = await open(1280, 'light');
  await page.goto(`${address}/#keys`);
  for (const [key, texts] of Object.entries(VALUES)) {
    await page.getByRole('button', { name: key, exact: true }).click();
    for (const text of texts) await page.getByRole('region', { name: 'Value' }).getByText(text).first().waitFor();
  }
  if (pictures) await page.screenshot({ path: `${pictures}/value.png`, fullPage: true });

  // A large document opens one level at a time.
  const value = page.getByRole('region', { name: 'Value' });
  await page.getByRole('button', { name: 'large', exact: true }).click();
  for (const name of ['"rows"', 'Next', '101']) await value.getByRole('button', { name, exact: true }).click();
  await see(page, 'row 101 ');
  for (const [path, text] of [['$.text', 'Too large to show'], ['$.absent', 'Nothing is at this path']]) {
    await value.getByLabel('JSONPath').fill(path);
    await page.keyboard.press('Enter');
    await see(page, text);
  }
  await page.getByLabel('Type', { exact: true }).selectOption('MBbloom--');
  await page.getByRole('button', { name: 'Show' }).click();
  await page.getByRole('button', { name: 'seen' }).waitFor();
  assert.equal(await page.getByRole('button', { name: 'queue' }).count(), 0);

  // What a value holds is text.
  assert.equal(await page.evaluate(() => window.stolen), undefined);

  // By keyboard alone.
  await page.goto(`${address}/#cluster`);
  await page.getByRole('link', { name: 'Command line' }).focus();
  await page.keyboard.press('Enter');
  await page.getByLabel('Command', { exact: true }).focus();
  await page.keyboard.type('SET greeting "hello \\x41"');
  await page.keyboard.press('Enter');
  await see(page, 'OK');
  await page.keyboard.type('GET greeting');
  await page.keyboard.press('Enter');
  await see(page, 'hello A');
  await page.keyboard.press('ArrowUp');
  assert.equal(await page.getByLabel('Command', { exact: true }).inputValue(), 'GET greeting');

  await page.getByLabel('Command', { exact: true }).fill('INCRBY counter 9007199254740993');
  await page.keyboard.press('Enter');
  await see(page, '(number) 9007199254740993');

  assert.deepEqual(troubles, []);
  await browser.close();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
