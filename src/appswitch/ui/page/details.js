// The panel beside the map: an overview, or all about one service or client.

import { html } from "./dom.js";
import { load } from "./map.js";
import { byWeight, collect, merge, unique } from "./model.js";
import { clock, commandLine, count, duration, joined, number, rate } from "./words.js";

/** Rows of a section at most. */
export const ROWS = 10;

function section(title, items, show) {
  const more = items.length > ROWS && html("p", { class: "muted" }, `and ${items.length - ROWS} more`);
  return items.length && html("section", { "data-key": title }, html("h3", {}, title), items.slice(0, ROWS).map(show), more);
}

function row(left, right, below, { red, select } = {}) {
  return html(
    select ? "button" : "div",
    select ? { class: "row", "data-key": left, "data-select": select } : { class: "row" },
    html("span", { class: "spread" }, html("span", {}, left), html("span", { class: red ? "red" : "muted" }, right)),
    below && html("small", {}, below),
  );
}

function figures(links) {
  const total = merge(links);
  const figure = (value, what, red) =>
    html("div", {}, html("b", { class: red ? "red" : "" }, value), html("span", { class: "muted" }, what));
  return html(
    "div",
    { class: "figures" },
    figure(rate(total.connects_per_s), "connects/s"),
    figure(number(total.open), "open"),
    figure(number(total.refusals), "refused", total.refusals),
  );
}

/** Links that share a label are one row; a click on it selects their `end`. */
function linkSection(title, links, end, labelOf = (link) => link[end]) {
  const merged = [...collect(links, labelOf)].map(([label, same]) => ({ label, select: same[0][end], ...merge(same) }));
  return section(title, merged.sort(byWeight), (link) => {
    const right = joined(load(link), link.refusals && `${number(link.refusals)} refused`);
    return row(link.label, right, link.reason, { red: link.refusals, select: link.select });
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
  const pair = (link) => `${link.client} → ${link.service}`;
  return [
    html("h2", {}, allHosts ? "All hosts" : (status.cluster?.name ?? "This host")),
    html("p", { class: "muted" }, joined(counted("service"), counted("client"))),
    figures(links),
    linkSection("Refusals", links.filter((link) => link.refusals), "service", pair),
    linkSection("Busiest", links.filter((link) => link.connects || link.open), "service", pair),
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
    html("p", { class: "muted" }, joined(kind === "address" ? "no instance" : kind, known?.vip, ...unique(node.hosts).slice(0, 3))),
    figures(kind === "client" ? outgoing : incoming),
    section("Tags", unique(node.tags), (tag) => html("button", { class: "tag", "data-search": tag }, tag)),
    linkSection("Called by", incoming, "client"),
    linkSection("Calls", outgoing, "service"),
    section("Instances", instances, instanceRow),
    section("Time to connect", timed, (load) =>
      row(load.host ?? "this host", `median ${duration(load.setup_median_us)} · p99 ${duration(load.setup_p99_us)}`)),
    commands([known && ["inspect", name], ["flows", direction, name, ...scope(allHosts)]], options),
    section("Last flows", [...flows].reverse().slice(0, ROWS), flowRow),
    section("Programs on this host", programs, (program) => row(`pid ${program.pid}`, program.user, program.command)),
  ];
}

function instanceRow({ port, protocol, host, program, state, state_reason }) {
  return row(joined(`${port}/${protocol}`, host, `program ${program}`), state, state_reason, { red: ["unhealthy", "stalled"].includes(state) });
}

function flowRow(flow) {
  const red = !["allowed", "audit"].includes(flow.verdict);
  const below = joined(clock(flow.time), flow.host, flow.transport, red ? flow.rule : duration(flow.setup_us));
  return row(`${flow.client} → ${flow.service ?? flow.destination}:${flow.port}`, flow.verdict, below, { red });
}
