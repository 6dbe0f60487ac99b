// Makes and updates elements. Text always goes into text nodes: nothing here parses markup.

export const byId = (id) => document.getElementById(id);

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children.flat().filter((child) => child));
  return element;
}

export const html = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);
export const svg = (tag, attributes, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

/** The nodes for a message in which commands stand between backquotes. */
export const prose = (text) => text.split("`").map((piece, place) => (place % 2 ? html("code", {}, piece) : new Text(piece)));

/** Gives `parent` these children. It changes only what differs, so that focus and selected text stay. */
export function update(parent, children) {
  const old = [...parent.childNodes];
  const keyOf = (node, place) => node.dataset?.key ?? `${node.nodeName} ${place}`;
  const unused = new Map(old.map((node, place) => [keyOf(node, place), node]));
  const wanted = children.map((child, place) => {
    const kept = unused.get(keyOf(child, place));
    unused.delete(keyOf(child, place));
    if (kept && !kept.isEqualNode(child)) copy(child, kept);
    return kept ?? child;
  });
  const staying = new Set(wanted);
  const focused = document.activeElement;
  old.filter((node) => !staying.has(node)).forEach((node) => node.remove());
  wanted.forEach((node, place) => {
    if (parent.childNodes[place] !== node) parent.insertBefore(node, parent.childNodes[place] ?? null);
  });
  if (focused !== document.activeElement) focused?.focus({ preventScroll: true });
}

function copy(from, to) {
  if (from.nodeType === Node.TEXT_NODE) {
    to.data = from.data;
    return;
  }
  for (const name of to.getAttributeNames()) if (!from.hasAttribute(name)) to.removeAttribute(name);
  for (const { name, value } of from.attributes) to.setAttribute(name, value);
  update(to, [...from.childNodes]);
}
