// Decides what the map shows: nodes become boxes and arrows. No I/O.

/** More nodes than this are grouped. */
const BOXES = 36;
/** More neighbours of what is shown than this are grouped. */
const NEIGHBOURS = 12;
/** More clients, or destinations, than this that have only an address become one group. */
const ADDRESSES = 5;
/** The map draws this many arrows at most, and three for each box: those with refusals, then the busiest. */
const ARROWS = 60;

export const inOrder = new Intl.Collator("en", { numeric: true }).compare;
export const sum = (rows, key) => rows.reduce((total, row) => total + (row[key] ?? 0), 0);
export const unique = (values) => [...new Set(values)].sort(inOrder);

export function collect(rows, keyOf) {
  const found = new Map();
  for (const row of rows) {
    const key = keyOf(row);
    if (!found.has(key)) found.set(key, []);
    found.get(key).push(row);
  }
  return found;
}

/** Several links as one. */
export function merge(links) {
  const keys = ["connects", "refusals", "denied", "unresolved", "connects_per_s", "refusals_per_s", "open"];
  const withPort = (link) => (link.refused_port ? `port ${link.refused_port}: ${link.reason}` : link.reason);
  const reason = unique(links.filter((link) => link.reason).map(withPort)).slice(0, 3).join("; ");
  return { ...Object.fromEntries(keys.map((key) => [key, sum(links, key)])), reason };
}

export const byLoad = (a, b) => b.connects_per_s - a.connects_per_s || b.open - a.open;
export const byWeight = (a, b) => b.refusals - a.refusals || byLoad(a, b);

/** The refusals that neither policy nor DNS caused. */
export const refused = (link) => link.refusals - link.denied - link.unresolved;

export const isAddress = (name) => /^[\d.]+$|:/.test(name);

/** Only these become hyperlinks, whatever another host reports. */
const LINK = /^http:\/\/[a-z0-9_.-]+\.localhost(:\d+)?$/;
/** The links at which a browser reaches these nodes. */
export const linksOf = (nodes) =>
  unique(nodes.flatMap((node) => node.instances).flatMap((row) => row.published ?? []).filter((text) => LINK.test(text)));

/** What nodes can be grouped by: "host", and "KEY=" for each key of a tag. */
export function groupings(nodes) {
  const keys = unique(nodes.flatMap((node) => [...node.tags].map((tag) => tag.slice(0, tag.indexOf("=") + 1))));
  return nodes.some((node) => node.hosts.size) ? ["host", ...keys] : keys;
}

function groupOf(node, by) {
  if (by === "host") return node.hosts.size > 1 ? "several hosts" : ([...node.hosts][0] ?? "no host");
  return unique([...node.tags].filter((tag) => tag.startsWith(by))).join(", ") || `no ${by.slice(0, -1)}`;
}

const groupsBy = (nodes, by) =>
  [...collect(nodes, (node) => groupOf(node, by))]
    .map(([name, members]) => ({ name, members, has: (node) => groupOf(node, by) === name }))
    .sort((a, b) => inOrder(a.name, b.name));

/** A group for each key that several of the nodes have, but not all. */
const groupsSharing = (nodes, keyOf) =>
  [...collect(nodes.filter(keyOf), keyOf)]
    .filter(([, members]) => members.length > 1 && members.length < nodes.length)
    .map(([name, members]) => ({ name, members, has: (node) => keyOf(node) === name }));

/** A name up to the end of each word: `cart-db2` has `cart`, `cart-db` and `cart-db2`. */
const prefixesOf = ({ name }) => [...name.matchAll(/[-_./:]+|(?<=[a-z]{2})\d+$|$/g)].map(({ index }) => name.slice(0, index));

/** Groups by the first word in which the names differ. */
function prefixGroups(nodes) {
  const prefixes = nodes.map(prefixesOf);
  const common = prefixes[0].filter((prefix, place) => prefixes.every((others) => others[place] === prefix));
  return groupsSharing(nodes, (node) => prefixesOf(node)[common.length]).map((group) => {
    const next = unique(group.members.map((node) => node.name[group.name.length] ?? " ")).join("");
    return { ...group, name: `${group.name}${/^[-_./:]$/.test(next) ? next : ""}*` };
  });
}

function notIn(groups, nodes) {
  const grouped = new Set(groups.flatMap((group) => group.members));
  return nodes.filter((node) => !grouped.has(node));
}

/** By the tag, host or prefix whose largest group is smallest. The nodes that share no prefix count as one group. */
function bestGroups(nodes) {
  const largest = (groups) => Math.max(notIn(groups, nodes).length, ...groups.map((group) => group.members.length));
  const good = groupings(nodes)
    .map((by) => groupsBy(nodes, by))
    .filter((groups) => groups.length <= BOXES && largest(groups) < 0.9 * nodes.length);
  return [...good, prefixGroups(nodes)].sort((a, b) => largest(a) - largest(b))[0];
}

/** Each step groups what the earlier ones have left, so that no application is split. */
const GROUPING_STEPS = [
  (nodes) => groupsSharing(nodes, (node) => node.copy).map((group) => ({ ...group, isApplication: true })),
  (nodes) => groupsSharing(nodes, (node) => node.role === "outside" && "outside destinations"),
  addressGroups,
  (nodes) => (nodes.length > NEIGHBOURS ? bestGroups(nodes) : []),
];

/** The boxes for more nodes than the map has room for. */
function groupedBoxes(nodes, links) {
  let groups = [];
  for (const step of GROUPING_STEPS) {
    const earlier = groups;
    const narrowed = (group) => ({ ...group, has: (node) => group.has(node) && !earlier.some(({ has }) => has(node)) });
    groups = [...earlier, ...step(notIn(earlier, nodes)).map(narrowed)];
  }
  return withOverflowGrouped([...groups.map(groupBox), ...notIn(groups, nodes).map(nodeBox)], links);
}

/** Keeps the largest groups, then nodes that are not up, those with refusals, and those with any traffic. All others share the last box. */
function withOverflowGrouped(boxes, links) {
  if (boxes.length <= BOXES) return boxes;
  const active = endsOf(links);
  const failing = endsOf(links.filter((link) => link.refusals));
  const interest = ({ name, members }) => 3 * members.some((node) => node.health.color) + failing.has(name) + active.has(name);
  const ranked = [...boxes].sort((a, b) => b.members.length - a.members.length || interest(b) - interest(a));
  const kept = ranked.slice(0, BOXES - 1);
  const members = ranked.slice(BOXES - 1).flatMap((box) => box.members);
  const has = (node) => !kept.some((box) => (box.kind === "group" ? box.has(node) : box.name === node.name));
  return [...kept, groupBox({ name: "all others", members, has })];
}

const endsOf = (links) => new Set(links.flatMap((link) => [link.client, link.service]));

function matches(node, words) {
  const addresses = [...node.instances.map((row) => `${row.vip}:${row.port}`), ...node.programs.map((row) => row.vip), ...node.addresses];
  const asInUrl = node.name.replace(/[._]/g, "-");
  const texts = [node.name, asInUrl, node.label, node.health.text, ...linksOf([node]), ...node.tags, ...node.hosts, ...addresses];
  const text = texts.join("\n").toLowerCase();
  return words.every((word) => text.includes(word));
}

const nodeBox = (node) => ({ key: `node ${node.name}`, name: node.name, kind: node.kind, members: [node] });
const groupBox = (group) => ({ ...group, key: `${group.isApplication ? "application" : "group"} ${group.name}`, kind: "group" });

/** Visitors from outside and short-lived clients must not crowd out the services. */
function addressGroups(nodes) {
  return Object.entries({
    "unnamed clients": (node) => node.kind === "client" && isAddress(node.name),
    "other addresses": (node) => node.kind === "address" && isAddress(node.name),
    "denied names": (node) => node.role === "denied name" && !isAddress(node.name),
    "unresolved names": (node) => node.role === "unresolved name" && !isAddress(node.name),
  })
    .map(([name, has]) => ({ name, has, members: nodes.filter(has) }))
    .filter(({ members }) => members.length > ADDRESSES && members.length < nodes.length);
}

function withAddressesGrouped(nodes) {
  const groups = addressGroups(nodes);
  return [...notIn(groups, nodes).map(nodeBox), ...groups.map(groupBox)];
}

/**
 * Boxes, arrows and frames. `grouping` is "auto", "none" or one of `groupings`; `trail` holds the groups that were opened.
 * What the search or the trail leaves out appears only as a neighbour of what is shown.
 */
export function picture(nodes, links, { grouping, search, trail }) {
  const words = search.toLowerCase().split(/\s+/).filter((word) => word);
  const shown = nodes.filter((node) => trail.every((group) => group.has(node)) && matches(node, words));
  const chosen = grouping !== "auto" && grouping !== "none";
  const topGroups = () => (chosen ? groupsBy(nodes, grouping).map(groupBox) : groupedBoxes(nodes, links));
  let boxes = grouping === "none" ? shown.map(nodeBox) : withAddressesGrouped(shown);
  if (chosen && !words.length && !trail.length) boxes = topGroups();
  else if (grouping !== "none" && boxes.length > BOXES) boxes = groupedBoxes(shown, links);

  const names = new Set(shown.map((node) => node.name));
  const touching = links.filter((link) => names.has(link.client) || names.has(link.service));
  const ends = endsOf(touching);
  const isNeighbour = (node) => ends.has(node.name) && !names.has(node.name);
  let neighbours = withAddressesGrouped(nodes.filter(isNeighbour));
  if (neighbours.length > NEIGHBOURS) {
    neighbours = topGroups()
      .map((box) => ({ ...box, members: box.members.filter(isNeighbour) }))
      .filter((box) => box.members.length);
  }
  return connect([...boxes, ...neighbours.map((box) => ({ ...box, key: `other ${box.key}`, neighbour: true }))], touching);
}

function connect(boxes, links) {
  const boxOf = new Map(boxes.flatMap((box) => box.members.map((node) => [node.name, box])));
  const pairs = collect(links, (link) => JSON.stringify([boxOf.get(link.client).key, boxOf.get(link.service).key]));
  const all = [...pairs].map(([key, same]) => (
    { key, from: boxOf.get(same[0].client), to: boxOf.get(same[0].service), ...merge(same) }
  ));
  // A denial within a group has no arrow, and another's arrow may be left out.
  for (const box of boxes.filter(({ kind }) => kind === "group")) {
    box.denied = sum(all.filter((arrow) => arrow.from === box || arrow.to === box), "denied");
  }
  const between = all.filter((arrow) => arrow.from !== arrow.to).sort(byWeight);
  const arrows = between.slice(0, Math.min(ARROWS, 3 * boxes.length)).sort((a, b) => inOrder(a.key, b.key));
  return { boxes, arrows, frames: framesOf(boxes), leftOut: between.length - arrows.length };
}

/** A frame for each copy of an application, around the boxes of its parts. */
function framesOf(boxes) {
  const parts = boxes.filter((box) => box.kind !== "group" && box.members[0].copy);
  return [...collect(parts, (box) => box.members[0].copy)].map(([name, inside]) => (
    { key: `frame ${name}`, name, boxes: inside, links: linksOf(inside.flatMap((box) => box.members)) }
  ));
}
