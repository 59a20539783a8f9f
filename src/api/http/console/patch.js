// Updates the DOM in place, so that a refresh preserves focus, selection, scroll positions and a click in progress.

/* exported patch */

/**
 * Like `replaceChildren`, but reuses nodes with the same name and `data-key`. A reused element keeps its event
 * listeners, so its key must cover whatever they depend on.
 * @param {Element} parent
 * @param {...(Node | null)} children
 */
function patch(parent, ...children) {
  /** @param {Node} node */
  const keyOf = (node) => `${node.nodeName} ${node instanceof Element ? node.getAttribute('data-key') : ''}`;
  /** @type {Map<string, ChildNode[]>} */
  const unused = new Map();
  for (const node of [...parent.childNodes].reverse()) {
    const nodes = unused.get(keyOf(node)) ?? [];
    nodes.push(node);
    unused.set(keyOf(node), nodes);
  }
  const patched = children.flatMap((child) => (child ? [patchNode(unused.get(keyOf(child))?.pop(), child)] : []));
  // Remove first: an element that has to move loses the focus.
  for (const node of [...unused.values()].flat()) node.remove();
  let next = parent.firstChild;
  for (const node of patched) {
    if (node === next) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}

/**
 * @param {Node | undefined} current
 * @param {Node} wanted
 * @returns {Node} `current`, made equal to `wanted`, or else `wanted`.
 */
function patchNode(current, wanted) {
  if (!current) return wanted;
  if (current.isEqualNode(wanted)) return current;
  if (current instanceof Element && wanted instanceof Element) {
    for (const name of current.getAttributeNames()) {
      // The user opens and closes a `details` element.
      if (!wanted.hasAttribute(name) && name !== 'open') current.removeAttribute(name);
    }
    for (const { name, value } of wanted.attributes) {
      if (current.getAttribute(name) !== value) current.setAttribute(name, value);
    }
    patch(current, ...wanted.childNodes);
  } else {
    current.nodeValue = wanted.nodeValue;
  }
  return current;
}
