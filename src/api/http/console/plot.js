// Plots of the last minutes.

const SVG = 'http://www.w3.org/2000/svg';
const HEIGHT = 170;

function shape(name, attributes, text) {
  const element = document.createElementNS(SVG, name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  if (text != null) element.textContent = text;
  return element;
}

/// The next of 1, 2, 5, 10, .. above a value.
function ceiling(value) {
  if (value <= 0) return 1;
  const power = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 5, 10].find((step) => step * power >= value) * power;
}

/// A figure with a line for each series: `{ name, points: [[seconds ago, value], ..] }`, at most six.
function plot(title, series, unit) {
  const width = Math.min(620, innerWidth - 28);
  const top = ceiling(Math.max(0, ...series.flatMap((one) => one.points.map((point) => point[1]))));
  const oldest = Math.max(60, ...series.flatMap((one) => one.points.map((point) => point[0])));
  const latest = (one) => (one.points.length ? unit(one.points.at(-1)[1]) : '-');
  const label = `${title}: ${series.map((one) => `${one.name} ${latest(one)}`).join(', ')}`;
  const svg = shape('svg', { viewBox: `0 0 ${width} ${HEIGHT}`, role: 'img', 'aria-label': label, preserveAspectRatio: 'none' });
  const [left, bottom] = [4, HEIGHT - 18];
  const x = (ago) => width - ((width - left) * ago) / oldest;
  const y = (value) => bottom - ((bottom - 14) * value) / top;
  for (const part of [0, 0.5, 1]) {
    svg.append(shape('line', { class: 'grid', x1: left, x2: width, y1: y(part * top), y2: y(part * top) }));
    svg.append(shape('text', { x: left, y: y(part * top) - 3 }, unit(part * top)));
  }
  svg.append(shape('text', { x: left, y: HEIGHT - 4 }, `${duration(oldest)} ago`));
  svg.append(shape('text', { x: width - 2, y: HEIGHT - 4, 'text-anchor': 'end' }, 'now'));
  series.forEach((one, at) => {
    const points = one.points.map(([ago, value]) => `${x(ago).toFixed(1)},${y(value).toFixed(1)}`);
    if (points.length > 1) svg.append(shape('path', { class: `line${at}`, d: `M${points.join('L')}` }));
  });
  const names = series.map((one, at) => h('span', { class: `line${at}` }, `${one.name} ${latest(one)}`));
  return h('figure', null, h('figcaption', null, h('b', null, title), names), svg);
}
