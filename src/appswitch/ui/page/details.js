// The panel beside the map: an overview, or all about one service or client.

import { html } from "./dom.js";
import { target, verdictColor } from "./flows.js";
import { failureColor, failures, load } from "./map.js";
import { byLoad, byWeight, collect, displayName, health, linksOf, merge, unique } from "./model.js";
import { clock, commandLine, count, duration, joined, number, rate } from "./words.js";

/** Rows of a section at most. */
export const ROWS = 10;

function section(title, items, show) {
  const more = items.length > ROWS && html("p", { class: "muted" }, `and ${items.length - ROWS} more`);
  return items.length && html("section", { "data-key": title }, html("h3", {}, title), items.slice(0, ROWS).map(show), more);
}

function row(left, right, below, { color, select } = {}) {
  return html(
    select ? "button" : "div",
    select ? { class: "row", "data-key": left, "data-select": select } : { class: "row" },
    html("span", { class: "spread" }, html("span", {}, left), html("span", { class: color || "muted" }, right)),
    below && html("small", {}, below),
  );
}

function figures(links) {
  const total = merge(links);
  const figure = (value, what, color = "") =>
    html("div", {}, html("b", { class: color }, value), html("span", { class: "muted" }, what));
  return html(
    "div",
    { class: "figures" },
    figure(rate(total.connects_per_s), "conn/s"),
    figure(number(total.open), "open"),
    figure(number(total.denied), "denied", total.denied ? "red" : ""),
    figure(number(total.refusals - total.denied), "failed", total.refusals > total.denied ? "amber" : ""),
  );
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

const scope = (allHosts) => (allHosts ? ["--all-hosts"] : []);

export function overview(nodes, { status, traffic: { links }, options }, allHosts) {
  const counted = (kind) => count(nodes.filter((node) => node.kind === kind).length, kind);
  const pair = (link) => `${displayName(link.client, status)} → ${displayName(link.service, status)}`;
  const busy = links
    .filter((link) => (link.connects || link.open) && link.client !== link.service) // such as health checks
    .map((link) => ({ ...link, refusals: 0, denied: 0, unresolved: 0, reason: null }));
  return [
    html("h2", {}, allHosts ? "All hosts" : (status.cluster?.name ?? "This host")),
    html("p", { class: "muted" }, joined(counted("service"), counted("client"))),
    figures(links),
    section("Not up", nodes.filter((node) => health(node.instances).text), ({ name, instances }) => {
      const { text, color } = health(instances);
      return row(name, text, instances.find((one) => one.state_reason)?.state_reason, { color, select: name });
    }),
    linkSection("Failures", links.filter((link) => link.refusals), "service", pair),
    linkSection("Busiest", busy, "service", pair, byLoad),
    commands([["top", ...scope(allHosts)], ["flows", "-f", ...scope(allHosts)]], options),
  ];
}

export function about(node, flows, { traffic, options }, allHosts) {
  const { name, kind, instances, programs } = node;
  const incoming = traffic.links.filter((link) => link.service === name);
  const outgoing = traffic.links.filter((link) => link.client === name);
  const timed = traffic.services.filter((load) => load.name === name && load.setup_median_us !== null);
  const known = instances[0] ?? programs[0];
  const direction = kind === "client" ? "--from" : "--to";
  return [
    html("div", { class: "spread" }, html("h2", {}, name), html("button", { "data-select": "", "aria-label": "Close" }, "✕")),
    html("p", { class: "muted" }, joined(node.role ?? kind, known?.vip, ...(node.addresses ?? []).slice(0, 3), ...unique(node.hosts).slice(0, 3))),
    figures(kind === "client" ? outgoing : incoming),
    section("Links", linksOf([node]), (href) => html("a", { class: "row", href, target: "_blank", rel: "noopener noreferrer" }, href)),
    section("Tags", unique(node.tags), (tag) => html("button", { class: "tag", "data-search": tag }, tag)),
    linkSection("Called by", incoming, "client"),
    linkSection("Calls", outgoing, "service"),
    section("Instances", instances, instanceRow),
    section("Connect latency", timed, (load) =>
      row(load.host ?? "this host", `median ${duration(load.setup_median_us)} · p99 ${duration(load.setup_p99_us)}`)),
    commands([known && ["inspect", name], ["flows", direction, name, ...scope(allHosts)]], options),
    section("Recent flows", [...flows].reverse().slice(0, ROWS), flowRow),
    section("Programs on this host", programs, (program) => row(`pid ${program.pid}`, program.user, program.command)),
  ];
}

function instanceRow({ port, protocol, host, program, state, state_reason }) {
  return row(joined(`${port}/${protocol}`, host, `program ${program}`), state, state_reason, { color: health([{ state }]).color });
}

function flowRow(flow) {
  const color = verdictColor(flow.verdict);
  const below = joined(clock(flow.time), flow.host, flow.transport, color ? flow.rule : duration(flow.setup_us));
  return row(`${flow.client} → ${target(flow)}${flow.port ? `:${flow.port}` : ""}`, flow.verdict, below, { color });
}
