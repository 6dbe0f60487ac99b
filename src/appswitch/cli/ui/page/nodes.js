// Turns the API's documents and the rows of `app ps` into nodes, each with its health, and leads the links to them. No I/O.

import { healthOf, healthOfPart } from "./health.js";
import { collect, inOrder, isAddress, refused, unique } from "./model.js";
import { labelOf } from "./past_servers.js";

/** The part under which a command of `app run` is listed. It comes and goes, so its absence is no trouble. */
const COMMAND_PART = "app-run";
const NO_INSTANCE = "no instance";

/** Browsers and other programs outside AppSwitch have a loopback address. In a cluster it may be any host's. */
const LOOPBACKS = ["127.0.0.1", "::1"];
export const addressesOf = (name, status) => (!status.cluster && LOOPBACKS.includes(name) ? LOOPBACKS : [name]);
export const displayName = (name, status) => (addressesOf(name, status) === LOOPBACKS ? "this machine" : name);

/** `shop` for the part `shop/api`. */
const applicationOf = (label) => label.split("/")[0];
const isPart = (label) => label.includes("/") && !label.endsWith(`/${COMMAND_PART}`);

function isInRange(address, range = "") {
  const [first, bits] = range.split("/");
  const block = (text) => Math.floor(text.split(".").reduce((total, part) => 256 * total + Number(part), 0) / 2 ** (32 - bits));
  return block(address) === block(first);
}

/** Returns the nodes by name, and the traffic with those names. */
export function graphOf(documents, pastServers) {
  const nodes = listedNodes(documents);
  addVanishedParts(nodes, documents, pastServers);
  const traffic = withDnsNames(documents.traffic, documents);
  traffic.links = withRefusalsAtParts(traffic.links, nodes, documents, pastServers);
  addEnds(nodes, traffic.links, documents.status, pastServers);
  const incoming = collect(traffic.links, (link) => link.service);
  for (const node of nodes.values()) {
    node.label = displayName(node.name, documents.status);
    judge(node, incoming.get(node.name) ?? [], pastServers);
  }
  noteCopies([...nodes.values()]);
  for (const node of nodes.values()) {
    node.tags = new Set([...node.tags].filter((tag) => !documents.internal_tags.includes(tag.split("=")[0])));
  }
  return { nodes: new Map([...nodes].sort(([a], [b]) => inOrder(a, b))), traffic };
}

/** Returns the node of this name, which is made if it is new. `parts` are its rows in `app ps`. */
function note(nodes, name, kind, host, tags = []) {
  if (!nodes.has(name)) {
    nodes.set(name, { name, kind, hosts: new Set(), tags: new Set(), instances: [], programs: [], parts: [], addresses: [] });
  }
  const node = nodes.get(name);
  if (host) node.hosts.add(host);
  for (const tag of tags) node.tags.add(tag);
  return node;
}

function listedNodes({ status, services, programs, copies }) {
  const nodes = new Map();
  for (const row of services) note(nodes, labelOf(row), "service", row.host, row.tags).instances.push(row);
  for (const row of programs) note(nodes, labelOf(row), "client", status.cluster?.name, row.tags).programs.push(row);
  for (const copy of copies) {
    for (const row of copy.rows) {
      const node = note(nodes, row.name, row.pid ? "client" : "service", "host" in row ? row.host : status.cluster?.name);
      node.parts.push(row);
      node.copy = copy.name;
    }
  }
  return nodes;
}

/** The viewer has no rows for the copies of other users and hosts. Their servers keep a box while the copy runs. */
function addVanishedParts(nodes, { copies }, pastServers) {
  const own = new Set(copies.flatMap((copy) => copy.rows.map((row) => applicationOf(row.name))));
  const running = new Set([...nodes.keys()].filter(isPart).map(applicationOf));
  for (const label of pastServers.labels().filter((each) => isPart(each) && !nodes.has(each))) {
    if (own.has(applicationOf(label))) pastServers.forget(label);
    else if (running.has(applicationOf(label))) note(nodes, label, "address").role = NO_INSTANCE;
  }
}

/**
 * Calls outside addresses by the names that were looked up for them, unless a program has that name. Merges the loopbacks.
 * Each link keeps the `source` and the `target` by which `appswitch flows` finds it.
 */
function withDnsNames(traffic, { status, services, programs }) {
  const merged = (name) => addressesOf(name, status)[0];
  const taken = new Set([...services, ...programs].map((row) => row.name));
  const hasDnsName = (load) => load.dns_name && !taken.has(load.dns_name);
  const nameOf = (name, load) => (hasDnsName(load) ? load.dns_name : merged(name));
  const renamed = (link) => ({
    ...link,
    client: merged(link.client),
    service: nameOf(link.service, link),
    address: link.service,
    source: link.client,
    target: hasDnsName(link) ? link.dns_name : link.service,
  });
  return {
    ...traffic,
    links: traffic.links.map(renamed),
    services: traffic.services.map((load) => ({ ...load, name: nameOf(load.name, load) })),
  };
}

/**
 * The switch names the part in a refusal only if that has had the port, and the client's host runs its application.
 * Other refusals have the application's name, and lead to the part that is known to have the port, or to the only one.
 */
function withRefusalsAtParts(links, nodes, { copies }, pastServers) {
  const declared = new Map(copies.flatMap((copy) => Object.entries(copy.ports)));
  const partsOf = collect([...nodes.values()].filter((node) => isPart(node.name)), (node) => applicationOf(node.name));
  return links.map((link) => {
    const [parts, port] = [partsOf.get(link.service), link.refused_port];
    if (!parts || !port || link.connects) return link;
    const part =
      parts.find((node) => node.instances.some((row) => row.port === port)) ??
      parts.find(({ name }) => declared.get(name)?.includes(port)) ??
      parts.find(({ name }) => pastServers.portsOf(name).includes(port)) ??
      (parts.length === 1 && parts[0]);
    return part ? { ...link, service: part.name, target: `${link.service}:${port}` } : link;
  });
}

/** Adds the nodes that only the traffic knows. */
function addEnds(nodes, links, status, pastServers) {
  const ownHost = status.cluster?.name ?? null;
  const applications = new Set([...nodes.keys()].filter(isPart).map(applicationOf));
  for (const [name, incoming] of collect(links, (link) => link.service)) {
    if (nodes.has(name) || (LOOPBACKS.includes(name) && links.some((link) => link.client === name))) continue;
    const node = note(nodes, name, "address");
    if (!applications.has(name)) node.role = roleOf(incoming, status.range);
    else node.role = incoming.some((link) => link.connects || link.open) ? "application" : "unused port";
    node.addresses = unique(incoming.map((link) => link.address).filter((address) => address !== name));
  }
  for (const [name, outgoing] of collect(links, (link) => link.client)) {
    if (!nodes.has(name) && pastServers.has(name)) note(nodes, name, "address").role = NO_INSTANCE;
    // The list of programs has only this host's, and a visitor from outside is in no list.
    const isOwnProgram = outgoing.every((link) => (link.client_host ?? null) === ownHost) && (!isAddress(name) || isInRange(name, status.range));
    if (!nodes.has(name) && isOwnProgram) note(nodes, name, "client").role = "ended";
    const node = note(nodes, name, "client");
    for (const link of outgoing) note(nodes, name, "client", link.client_host);
    if (LOOPBACKS.includes(name)) node.addresses = unique(outgoing.map((link) => link.source));
  }
}

/** What a destination without instances is. */
function roleOf(links, range) {
  if (links.some(({ address }) => isAddress(address) && !isInRange(address, range))) return "outside";
  // A denied lookup says nothing about the name's server, which is usually outside.
  if (links.every((link) => link.denied && !refused(link) && !link.connects && !link.open)) return "denied name";
  return links.every((link) => link.unresolved && link.unresolved === link.refusals && !link.connects) ? "unresolved name" : NO_INSTANCE;
}

/** Sets a node's `health`, and `isAbsent` if no program stands behind it. */
function judge(node, incoming, pastServers) {
  const hasLostListener = !node.instances.length && pastServers.has(node.name) && incoming.some((link) => refused(link) > 0);
  if (node.parts.length) {
    node.isAbsent = !node.instances.length && !node.parts.some((row) => row.pid || ["ready", "running"].includes(row.state));
    node.health = healthOfPart(node, hasLostListener);
    return;
  }
  node.isAbsent = node.kind === "address" || node.role === "ended";
  if (node.role === NO_INSTANCE && !node.name.endsWith(`/${COMMAND_PART}`)) {
    node.health = { text: NO_INSTANCE, color: "amber", reason: "no program listens under this name now" };
  } else if (hasLostListener && !node.isAbsent) {
    node.health = { text: "not listening", color: "amber", reason: "it runs, but has closed its port" };
  } else {
    node.health = healthOf(node.instances);
  }
}

/** Gives the parts of each running application the name of that `copy`. Included applications have longer names. */
function noteCopies(nodes) {
  const rowOf = (node) => node.instances[0] ?? node.programs[0];
  const parts = nodes.filter((node) => rowOf(node)?.part);
  const fileOf = (node) => [...node.tags].find((tag) => tag.startsWith("app.file=")) ?? rowOf(node).name;
  const copies = new Map(nodes.filter((node) => node.copy).map((node) => [applicationOf(node.name), node.copy]));
  for (const same of collect(parts, fileOf).values()) {
    const names = same.map((node) => rowOf(node).name).sort((a, b) => a.length - b.length);
    for (const name of names) if (!copies.has(name)) copies.set(name, copies.get(names[0]) ?? names[0]);
  }
  for (const node of nodes) if (rowOf(node)?.part || !rowOf(node)) node.copy ??= copies.get(applicationOf(node.name));
}
