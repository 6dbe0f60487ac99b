// The panel beside the map: an overview, or all about one service or client.

import { html, prose } from "./dom.js";
import { target, verdictColor } from "./flows.js";
import { failureColor, failures, load } from "./map.js";
import { healthOf } from "./health.js";
import { byLoad, byWeight, collect, linksOf, merge, unique } from "./model.js";
import { displayName } from "./nodes.js";
import { clock, commandLine, count, duration, joined, number, rate } from "./words.js";

/** Rows of a section at most, until it is expanded. */
export const ROWS = 10;
/** The titles of the sections that show all their rows. */
export const expanded = new Set();

function section(title, items, show) {
  const isExpanded = expanded.has(title);
  const toggle = { class: "row more", "data-key": "more", "data-expand": title, "aria-expanded": isExpanded };
  const more = items.length > ROWS && html("button", toggle, isExpanded ? "Show fewer" : `Show ${items.length - ROWS} more`);
  const shown = isExpanded ? items : items.slice(0, ROWS);
  return items.length && html("section", { "data-key": title }, html("h3", {}, title), shown.map(show), more);
}

function row(left, right, below, { color, select } = {}) {
  return html(
    select ? "button" : "div",
    select ? { class: "row", "data-key": left, "data-select": select } : { class: "row" },
    html("span", { class: "spread" }, html("span", {}, left), html("span", { class: color || "muted" }, right)),
    below && html("small", {}, prose(below)),
  );
}

function figures(title, links) {
  const total = merge(links);
  const figure = (value, what, color = "") =>
    html("div", {}, html("b", { class: color }, value), html("span", { class: "muted" }, what));
  const all = html(
    "div",
    { class: "figures" },
    figure(rate(total.connects_per_s), "conn/s"),
    figure(number(total.open), "open"),
    figure(number(total.denied), "denied", total.denied ? "red" : ""),
    figure(number(total.refusals - total.denied), "refused", total.refusals > total.denied ? "amber" : ""),
  );
  return html("section", { "data-key": title }, html("h3", {}, title), all);
}

/** Links that share a label are one row; a click on it selects their `end`. */
function linkSection(title, links, end, labelOf = (link) => link[end], order = byWeight) {
  const merged = [...collect(links, labelOf)].map(([label, same]) => ({ label, select: same[0][end], ...merge(same) }));
  return section(title, merged.sort(order), (link) => {
    const right = joined(load(link), ...failures(link).map(({ text }) => text));
    return row(link.label, right, link.reason, { color: failureColor(link), select: link.select });
  });
}

function commands(lines, options) {
  return section("In a terminal", lines.filter((words) => words), (words) => {
    const line = commandLine(["appswitch", ...words, ...options]);
    return html("div", { class: "command spread" }, html("code", {}, line.split(/(?<= )/).map((word) => html("span", {}, word))), html("button", { "data-copy": line }, "Copy"));
  });
}

/** The nodes that are down or in trouble, the red ones first. */
export const notUp = (nodes) => ["red", "amber"].flatMap((color) => nodes.filter((node) => node.health.color === color));

const heading = (text) => html("h2", { tabindex: -1 }, text);
const scope = (allHosts) => (allHosts ? ["--all-hosts"] : []);

export function overview(nodes, { status, traffic: { links }, options }, allHosts) {
  const counted = (kind) => count(nodes.filter((node) => node.kind === kind && !node.isAbsent).length, kind);
  const down = notUp(nodes);
  const pair = (link) => `${displayName(link.client, status)} → ${displayName(link.service, status)}`;
  const busy = links
    .filter((link) => (link.connects || link.open) && link.client !== link.service) // such as health checks
    .map((link) => ({ ...link, refusals: 0, denied: 0, unresolved: 0, reason: null }));
  return [
    heading(allHosts ? "All hosts" : (status.cluster?.name ?? "This host")),
    html("p", { class: "muted" }, joined(counted("service"), counted("client"), down.length && `${down.length} not up`)),
    section("Problems of the switch", status.problems ?? [], (text) => html("div", { class: "row red" }, prose(text))),
    section("Not up", down, ({ name, health }) => row(name, health.text, health.reason, { color: health.color, select: name })),
    figures("Connections", links),
    linkSection("Failures", links.filter((link) => link.refusals), "service", pair),
    linkSection("Busiest", busy, "service", pair, byLoad),
    commands([["top", ...scope(allHosts)], ["flows", "-f", ...scope(allHosts)]], options),
  ];
}

export function about(node, flows, { status, traffic, options }, allHosts) {
  const { name, label, kind, instances, programs, parts, health } = node;
  const incoming = traffic.links.filter((link) => link.service === name);
  const outgoing = traffic.links.filter((link) => link.client === name);
  const timed = traffic.services.filter((load) => load.name === name && load.setup_median_us !== null);
  const known = instances[0] ?? programs[0];
  const isServer = kind !== "client" || incoming.length > 0;
  const isClient = kind === "client" || outgoing.length > 0;
  const flowsCommand = (direction, end) => ["flows", direction, end, ...scope(allHosts)];
  const sources = outgoing.length ? unique(outgoing.map((link) => link.source)) : [name];
  const what = parts.length ? `part of ${node.copy}` : (node.role ?? kind);
  return [
    html("div", { class: "spread" }, heading(label), html("button", { "data-select": "", "aria-label": "Close" }, "✕")),
    html("p", { class: "muted" }, joined(what, known?.vip, ...node.addresses.slice(0, 3), ...unique(node.hosts).slice(0, 3))),
    section("State", parts, partRow),
    !parts.length && health.color && section("State", [health], ({ text, reason, color }) => row(label, text, reason, { color })),
    isServer && figures("Incoming connections", incoming),
    isClient && figures("Outgoing connections", outgoing),
    section("Links", linksOf([node]), (href) => html("a", { class: "row", href, target: "_blank", rel: "noopener noreferrer" }, href)),
    section("Tags", unique(node.tags), (tag) => html("button", { class: "tag", "data-search": tag }, tag)),
    linkSection("Called by", incoming, "client", (link) => displayName(link.client, status)),
    linkSection("Calls", outgoing, "service", (link) => displayName(link.service, status)),
    section("Instances", instances, instanceRow),
    section("Connect latency", timed, (load) =>
      row(load.host ?? "this host", `median ${duration(load.setup_median_us)} · p99 ${duration(load.setup_p99_us)}`)),
    commands([
      ...partCommands(node),
      known && ["inspect", name],
      ...(isServer ? flowTargets(node, incoming).map((target) => flowsCommand("--to", target)) : []),
      ...(isClient ? sources.map((source) => flowsCommand("--from", source)) : []),
    ], options),
    section("Recent flows", [...flows].reverse().slice(0, ROWS), flowRow),
    section("Programs on this host", programs, (program) => row(`pid ${program.pid}`, program.user, program.command)),
  ];
}

/** What the flows to a node call it. That is its application and a port, if the switch did not know the part. */
export const flowTargets = (node, incoming) => unique(incoming.length ? incoming.map((link) => link.target) : [node.name]);

/** The commands that tell why a part of this host is not up, and that start it. */
function partCommands({ parts }) {
  const part = parts.find((each) => each.selection && healthOf([each]).color);
  if (!part) return [];
  return [["app", "logs", ...part.selection], !part.pid && ["app", "up", "-d", ...part.selection]];
}

function partRow(part) {
  const name = joined(part.part, part.host, part.pid && `pid ${part.pid}`);
  return row(name, part.state, part.detail, { color: healthOf([part]).color });
}

function instanceRow({ port, protocol, host, program, state, state_reason }) {
  return row(joined(`${port}/${protocol}`, host, `program ${program}`), state, state_reason, { color: healthOf([{ state }]).color });
}

function flowRow(flow) {
  const color = verdictColor(flow.verdict);
  const below = joined(clock(flow.time), flow.host, flow.transport, color ? flow.rule : duration(flow.setup_us));
  return row(`${flow.client} → ${target(flow)}${flow.port ? `:${flow.port}` : ""}`, flow.verdict, below, { color });
}
