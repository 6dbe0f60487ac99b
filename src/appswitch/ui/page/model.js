// Decides what the map shows: the API's documents become nodes, and nodes become boxes and arrows. No I/O.

/** More nodes than this are grouped. */
const BOXES = 36;
/** More neighbours of what is shown than this are grouped. */
const NEIGHBOURS = 12;
/** More clients, or destinations, than this that have only an address become one group. */
const ADDRESSES = 5;
/** The map draws this many arrows at most, and three for each box: those with refusals, then the busiest. */
const ARROWS = 60;

const inOrder = new Intl.Collator("en", { numeric: true }).compare;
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

/** How many instances are in each state other than "up", and the color for that: red if none is up and one is ill. */
export function health(instances) {
  const troubled = [...collect(instances.filter((row) => row.state !== "up"), (row) => row.state)];
  const words = ([state, { length }]) => (length === instances.length ? state : `${length}/${instances.length} ${state}`);
  const isDown = !instances.some((row) => ["up", "slow"].includes(row.state));
  const isIll = instances.some((row) => ["unhealthy", "stalled", "denied"].includes(row.state));
  return { text: troubled.map(words).sort().join(", "), color: troubled.length ? (isDown && isIll ? "red" : "amber") : "" };
}

const isAddress = (name) => /^[\d.]+$|:/.test(name);

function isInRange(address, range = "") {
  const [first, bits] = range.split("/");
  const block = (text) => Math.floor(text.split(".").reduce((total, part) => 256 * total + Number(part), 0) / 2 ** (32 - bits));
  return block(address) === block(first);
}

/** Calls outside addresses by the names that were looked up for them, unless a program has that name. Merges the loopbacks. */
export function withDnsNames(traffic, { status, services, programs }) {
  const merged = (name) => addressesOf(name, status)[0];
  const taken = new Set([...services, ...programs].map((row) => row.name));
  const nameOf = (name, load) => (load.dns_name && !taken.has(load.dns_name) ? load.dns_name : merged(name));
  return {
    ...traffic,
    links: traffic.links.map((link) => ({ ...link, client: merged(link.client), service: nameOf(link.service, link), address: link.service })),
    services: traffic.services.map((load) => ({ ...load, name: nameOf(load.name, load) })),
  };
}

/** What a destination without instances is. */
function roleOf(links, range) {
  if (links.some(({ address }) => isAddress(address) && !isInRange(address, range))) return "outside";
  return links.every((link) => link.unresolved && link.unresolved === link.refusals && !link.connects) ? "unresolved name" : "no instance";
}

const labelOf = (row) => (row.part ? `${row.name}/${row.part}` : (row.name ?? row.vip));

/** Only these become hyperlinks, whatever another host reports. */
const LINK = /^http:\/\/[a-z0-9_.-]+\.localhost(:\d+)?$/;
/** The links at which a browser reaches these nodes. */
export const linksOf = (nodes) =>
  unique(nodes.flatMap((node) => node.instances).flatMap((row) => row.published ?? []).filter((text) => LINK.test(text)));

/** Browsers and other programs outside AppSwitch have a loopback address. In a cluster it may be any host's. */
const LOOPBACKS = ["127.0.0.1", "::1"];
export const addressesOf = (name, status) => (!status.cluster && LOOPBACKS.includes(name) ? LOOPBACKS : [name]);
export const displayName = (name, status) => (addressesOf(name, status) === LOOPBACKS ? "this machine" : name);

/** Gives the parts of each running application the name of that `copy`. Included applications have longer names. */
function noteCopies(nodes) {
  const rowOf = (node) => node.instances[0] ?? node.programs[0];
  const parts = nodes.filter((node) => rowOf(node)?.part);
  const fileOf = (node) => [...node.tags].find((tag) => tag.startsWith("app.file=")) ?? rowOf(node).name;
  for (const same of collect(parts, fileOf).values()) {
    const [name] = same.map((node) => rowOf(node).name).sort((a, b) => a.length - b.length);
    for (const node of same) node.copy = name;
  }
  // Only the traffic knows a part that has ended, or a port of the copy at which nothing listens.
  const copies = new Map(parts.map((node) => [rowOf(node).name, node.copy]));
  for (const node of nodes) if (!rowOf(node)) node.copy = copies.get(node.name.split("/")[0]);
}

/** Services, clients and other addresses, by name. */
export function nodesOf({ status, services, programs, traffic }) {
  const nodes = new Map();
  function note(name, kind, host, tags = []) {
    if (!nodes.has(name)) nodes.set(name, { name, kind, hosts: new Set(), tags: new Set(), instances: [], programs: [] });
    const node = nodes.get(name);
    if (host) node.hosts.add(host);
    for (const tag of tags) node.tags.add(tag);
    return node;
  }
  for (const row of services) note(labelOf(row), "service", row.host, row.tags).instances.push(row);
  for (const row of programs) note(labelOf(row), "client", status.cluster?.name, row.tags).programs.push(row);
  for (const link of traffic.links) note(link.client, "client", link.client_host);
  for (const link of traffic.links) note(link.service, "address", null);
  for (const [name, links] of collect(traffic.links, (link) => link.service)) {
    const node = nodes.get(name);
    if (node.kind !== "address") continue;
    node.role = roleOf(links, status.range);
    node.addresses = unique(links.map((link) => link.address).filter((address) => address !== name));
  }
  for (const node of nodes.values()) node.label = displayName(node.name, status);
  noteCopies([...nodes.values()]);
  return new Map([...nodes].sort(([a], [b]) => inOrder(a, b)));
}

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
    .filter((by) => by !== "app.file=")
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

/** Keeps the largest groups, then nodes with refusals, then those with any traffic. All others share the last box. */
function withOverflowGrouped(boxes, links) {
  if (boxes.length <= BOXES) return boxes;
  const active = endsOf(links);
  const failing = endsOf(links.filter((link) => link.refusals));
  const interest = ({ name }) => failing.has(name) + active.has(name);
  const ranked = [...boxes].sort((a, b) => b.members.length - a.members.length || interest(b) - interest(a));
  const kept = ranked.slice(0, BOXES - 1);
  const members = ranked.slice(BOXES - 1).flatMap((box) => box.members);
  const has = (node) => !kept.some((box) => (box.kind === "group" ? box.has(node) : box.name === node.name));
  return [...kept, groupBox({ name: "all others", members, has })];
}

const endsOf = (links) => new Set(links.flatMap((link) => [link.client, link.service]));

function matches(node, words) {
  const addresses = node.instances.map((row) => `${row.vip}:${row.port}`);
  const text = [node.name, node.label, ...node.tags, ...node.hosts, ...addresses, ...(node.addresses ?? [])].join("\n").toLowerCase();
  return words.every((word) => text.includes(word));
}

const nodeBox = (node) => ({ key: `node ${node.name}`, name: node.name, kind: node.kind, members: [node] });
const groupBox = (group) => ({ ...group, key: `${group.isApplication ? "application" : "group"} ${group.name}`, kind: "group" });

/** Visitors from outside and short-lived clients must not crowd out the services. */
function addressGroups(nodes) {
  return Object.entries({
    "unnamed clients": (node) => node.kind === "client" && isAddress(node.name),
    "other addresses": (node) => node.kind === "address" && isAddress(node.name),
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
