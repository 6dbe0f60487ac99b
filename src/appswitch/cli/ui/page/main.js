// Asks the API again and again, and acts on keys and clicks.

import { ROWS, about, expanded, flowTargets, notUp, overview } from "./details.js";
import { byId, html, prose, update } from "./dom.js";
import { MAX_FLOWS, flowTable } from "./flows.js";
import { draw, moveFocus, selectedBox } from "./map.js";
import { groupings, picture } from "./model.js";
import { addressesOf, graphOf } from "./nodes.js";
import { PastServers } from "./past_servers.js";
import { fit, reveal, zoom } from "./viewport.js";
import { commandLine, count, faultNote, joined } from "./words.js";

/** Milliseconds between two readings of the traffic at least, and of the listings, which change less often. */
const TRAFFIC_EVERY = 400;
const LISTINGS_EVERY = 2000;
/** A switch that answers slowly is asked less often: it gets this many times as long to rest, up to the longest pause. */
const REST = 4;
const LONGEST_PAUSE = 5000;
/** Milliseconds for which the listings wait for the states of the copies, which may depend on a host that is cut off. */
const COPIES_TIMEOUT = 3000;
/** At the start, these past events tell which servers have gone. */
const EVENTS = { kind: "service", seconds: 3600, limit: 2000 };

const state = { documents: null, nodes: new Map(), boxes: [], flows: [], table: [], trail: [], selected: "", paused: false, problem: "" };
const pastServers = new PastServers();
const copies = { list: [], problem: "", request: null };
let listed = {};
let listingsDue = 0;

const pauseAfter = (began, least) => Math.min(LONGEST_PAUSE, Math.max(least, REST * (performance.now() - began)));

const allHosts = () => Boolean(listed.status?.cluster) && byId("all-hosts").checked;

async function get(path, query = {}) {
  const response = await fetch(`${path}?${new URLSearchParams(query)}`).catch(() => {
    throw new Error("`appswitch ui` is not responding: restart it and open the new link");
  });
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

async function read() {
  if (!listed.status) await Promise.all([readEvents(), readListings()]);
  const traffic = await get("v1/traffic", { seconds: byId("seconds").value, all_hosts: allHosts() });
  const isNew = (load) => load.instances && !state.nodes.get(load.name)?.instances.length;
  if (state.problem || (state.documents && traffic.services.some(isNew))) await readListings();
  else if (performance.now() > listingsDue) readListings().catch(() => (listed = { ...listed, isStale: true }));
  if (listed.isStale) await readListings();
  if (state.paused) return;
  const graph = graphOf({ ...listed, copies: copies.list, traffic }, pastServers);
  state.documents = { ...listed, traffic: graph.traffic };
  state.nodes = graph.nodes;
}

async function readEvents() {
  pastServers.noteEvents(await get("v1/events", EVENTS));
}

/** Never fails, because the rest of the map is of use without the copies. `copies.problem` tells if they are outdated. */
async function readCopies() {
  copies.request ??= get("copies.json")
    .then((list) => Object.assign(copies, { list, problem: "" }), (error) => (copies.problem = error.message))
    .finally(() => (copies.request = null));
  await Promise.race([copies.request, new Promise((resolve) => setTimeout(resolve, COPIES_TIMEOUT))]);
  if (copies.request) copies.problem = "a host or a folder is slow to answer";
}

async function readListings() {
  const began = performance.now();
  listingsDue = Infinity;
  const paths = ["v1/status", "v1/services", "v1/programs", "settings.json"];
  const [status, services, programs, settings] = await Promise.all([...paths.map((path) => get(path)), readCopies()]);
  listed = { status, services, programs, ...settings };
  listingsDue = performance.now() + pauseAfter(began, LISTINGS_EVERY);
  pastServers.noteServices(services);
  readFlows();
  readTable();
}

async function readTable() {
  if (byId("flows").hidden) return;
  const verdict = byId("verdict").value;
  const query = { limit: MAX_FLOWS, all_hosts: allHosts(), ...(verdict && { verdict }) };
  const flows = await get("v1/flows", query).catch(() => state.table); // `follow` reports the error
  if (verdict !== byId("verdict").value) return;
  state.table = flows;
  renderTable();
}

function renderTable() {
  const { rows, summary } = flowTable(state.table, byId("filter").value);
  update(byId("flow-rows"), rows);
  say("flow-count", summary);
}

function toggleTable() {
  byId("flows").hidden = !byId("flows").hidden;
  byId("show-flows").setAttribute("aria-pressed", !byId("flows").hidden);
  render();
  fit();
  readTable();
}

async function readFlows() {
  const node = state.nodes.get(state.selected);
  if (!node) return;
  const incoming = state.documents.traffic.links.filter((link) => link.service === node.name);
  const filters = [
    ...flowTargets(node, incoming).slice(0, 3).map((service) => ({ service })),
    ...addressesOf(node.name, listed.status).map((client) => ({ client })),
  ];
  const ask = (filter) => get("v1/flows", { ...filter, limit: ROWS, all_hosts: allHosts() }).catch(() => []); // `follow` reports the error
  const found = (await Promise.all(filters.map(ask))).flat();
  const flows = [...new Map(found.map((flow) => [JSON.stringify(flow), flow])).values()];
  flows.sort((a, b) => new Date(a.time) - new Date(b.time));
  if (node.name !== state.selected) return;
  state.flows = flows;
  render();
}

async function follow() {
  const began = performance.now();
  if (!state.paused && !document.hidden) state.problem = await read().then(() => "", (error) => error.message);
  setTimeout(follow, pauseAfter(began, TRAFFIC_EVERY));
  if (!document.hidden) render();
}

function render() {
  const { documents, problem, paused, trail } = state;
  const word = problem ? "disconnected" : paused ? "paused" : documents ? "live" : "loading";
  byId("state").className = word === "live" ? "live" : "";
  const message = problem || (copies.problem && `The states of the applications' parts may be outdated: ${copies.problem}`);
  document.body.classList.toggle("stale", Boolean(problem));
  byId("problem").hidden = !message;
  byId("loading").hidden = word !== "loading";
  say("state", word);
  say("problem", message);
  say("pause", paused ? "Resume" : "Pause");
  if (!documents) return;

  const nodes = [...state.nodes.values()];
  const choices = [["auto", "automatically"], ["none", "never"], ...groupings(nodes).map((by) => [by, `by ${by.replace(/(.*)=$/, "tag $1")}`])];
  update(byId("grouping"), choices.map(([value, text]) => html("option", { value, "data-key": value }, text)));
  const found = picture(nodes, documents.traffic.links, { grouping: byId("grouping").value, search: byId("search").value, trail });
  state.boxes = found.boxes;
  draw(found, state.selected);
  renderAlarm(notUp(nodes), documents.status.problems ?? []);

  const node = state.nodes.get(state.selected);
  const panel = node ? about(node, state.flows, documents, allHosts()) : overview(nodes, documents, allHosts());
  update(byId("details"), panel.filter((part) => part));
  const steps = trail.length ? ["All", ...trail.map((group) => `› ${group.name}`)] : [];
  update(byId("trail"), steps.map((name, depth) => html("button", { "data-depth": depth }, name)));
  byId("cluster").hidden = !documents.status.cluster;
  byId("flows").classList.toggle("one-host", !documents.status.cluster);
  byId("empty").hidden = nodes.length > 0;
  byId("unmatched").hidden = !nodes.length || found.boxes.length > 0;
  const run = commandLine(["appswitch", "run", ...documents.options]);
  say("examples", `${run} --name web -- python3 -m http.server 80\n${run} --name me -- curl http://web/`);
  say("note", joined(found.leftOut && `${count(found.leftOut, "low-traffic arrow")} hidden. Search or open a group to see more.`, ...documents.traffic.warnings, ...(documents.status.injected_faults ?? []).map(faultNote)));
}

/** The header and the tab's title tell of trouble, whatever the search or the panel shows. */
function renderAlarm(down, problems) {
  const text = joined(down.length && `${down.length} not up`, problems.length && count(problems.length, "problem"));
  byId("not-up").hidden = !text;
  byId("not-up").classList.toggle("red", problems.length > 0 || down[0]?.health.color === "red");
  say("not-up", text);
  document.title = joined(state.problem ? "disconnected" : text, "AppSwitch map");
}

const say = (id, text) => update(byId(id), prose(text));

/** Opens a node's details and gives them the focus. For "", it closes them, and returns the focus to the node's box. */
function select(name) {
  const previous = selectedBox();
  Object.assign(state, { selected: name, flows: [] });
  expanded.clear();
  byId("details").scrollTop = 0;
  render();
  if (name && !selectedBox() && state.nodes.has(name)) go([], ""); // a search or an open group hides it
  if (selectedBox()) reveal(selectedBox());
  ((!name && previous?.isConnected && previous) || byId("details").querySelector("h2"))?.focus({ preventScroll: true });
  readFlows();
}

function toggleSection(title) {
  if (!expanded.delete(title)) expanded.add(title);
  render();
}

function go(trail, search = byId("search").value) {
  const onMap = document.activeElement.matches(".box:focus-visible");
  state.trail = trail;
  byId("search").value = search;
  render();
  fit();
  if (onMap && !document.activeElement.matches(".box")) moveFocus(0, 0);
}

function open(box) {
  if (box.kind !== "group") select(box.name);
  else if (box.neighbour) go([box], "");
  else go([...state.trail, box]);
}

function back() {
  if (state.selected) select("");
  else if (byId("search").value) go([], "");
  else go(state.trail.slice(0, -1));
}

function pause() {
  state.paused = !state.paused;
  render();
}

function setDark(dark) {
  document.documentElement.classList.toggle("dark", dark);
  say("theme", dark ? "Light" : "Dark");
}

/** The browser's storage, or a substitute if the user has blocked it. */
function storage() {
  try {
    return localStorage ?? {};
  } catch {
    return {};
  }
}

function changeTheme() {
  const dark = !document.documentElement.classList.contains("dark");
  storage().theme = dark ? "dark" : "light";
  setDark(dark);
}

const applyTheme = () => setDark(storage().theme ? storage().theme === "dark" : prefersDark.matches);

/** Does what the element's data attributes say. */
function act(target) {
  const element = target.closest("[data-open], [data-select], [data-search], [data-depth], [data-copy], [data-expand]");
  const data = element?.dataset ?? {};
  if ("open" in data) open(state.boxes.find((box) => box.key === data.open));
  else if ("select" in data) select(data.select);
  else if ("search" in data) go([], data.search);
  else if ("depth" in data) go(state.trail.slice(0, Number(data.depth)));
  else if ("expand" in data) toggleSection(data.expand);
  else if ("copy" in data) navigator.clipboard.writeText(data.copy).then(() => (element.textContent = "Copied"));
}

function openFound() {
  const box = state.boxes.find(({ name }) => name === byId("search").value.trim().toLowerCase()) ?? state.boxes[0];
  if (!box) return;
  byId("boxes").children[state.boxes.indexOf(box)].focus();
  open(box);
}

const KEYS = {
  "/": () => { byId("search").focus(); byId("search").select(); },
  "+": () => zoom(1.25),
  "=": () => zoom(1.25),
  "-": () => zoom(0.8),
  0: fit,
  f: toggleTable,
  p: pause,
  t: changeTheme,
  Escape: back,
  ArrowLeft: () => moveFocus(-1, 0),
  ArrowRight: () => moveFocus(1, 0),
  ArrowUp: () => moveFocus(0, -1),
  ArrowDown: () => moveFocus(0, 1),
};
const SEARCH_KEYS = { Enter: openFound, ArrowDown: KEYS.ArrowDown, Escape: () => { go([], ""); byId("search").blur(); } };

function actionFor({ target, key }) {
  if (target.id === "search") return SEARCH_KEYS[key];
  if (target.id === "filter") return key === "Escape" ? () => target.blur() : null;
  if (target.matches(".box") && (key === "Enter" || key === " ")) return () => act(target);
  const scrolls = target.closest("aside, #flows") && (key === "ArrowUp" || key === "ArrowDown");
  return scrolls || target.matches("select") ? null : KEYS[key];
}

document.addEventListener("keydown", (event) => {
  const action = !event.ctrlKey && !event.metaKey && !event.altKey && actionFor(event);
  if (!action) return;
  event.preventDefault();
  action();
});
document.addEventListener("click", (event) => act(event.target));
for (const id of ["search", "grouping"]) byId(id).addEventListener(id === "search" ? "input" : "change", () => go([]));
for (const [id, key] of Object.entries({ "show-flows": "f", pause: "p", theme: "t", fit: "0", "zoom-in": "+", "zoom-out": "-" })) {
  byId(id).addEventListener("click", KEYS[key]);
}
byId("filter").addEventListener("input", renderTable);
byId("verdict").addEventListener("change", readTable);
const prefersDark = matchMedia("(prefers-color-scheme: dark)");
prefersDark.addEventListener("change", applyTheme);
applyTheme();
follow();
