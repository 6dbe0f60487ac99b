// Asks the API again and again, and acts on keys and clicks.

import { ROWS, about, overview } from "./details.js";
import { byId, html, update } from "./dom.js";
import { MAX_FLOWS, flowTable } from "./flows.js";
import { draw, moveFocus } from "./map.js";
import { addressesOf, groupings, nodesOf, picture, withDnsNames } from "./model.js";
import { fit, fitAll, zoom } from "./viewport.js";
import { commandLine, count, faultNote, joined } from "./words.js";

/** Milliseconds between two readings of the traffic at least, and of the listings, which change less often. */
const TRAFFIC_EVERY = 400;
const LISTINGS_EVERY = 2000;

const state = { documents: null, nodes: new Map(), boxes: [], flows: [], table: [], trail: [], selected: "", paused: false, problem: "" };
let listed = {};

const allHosts = () => Boolean(listed.status?.cluster) && byId("all-hosts").checked;

async function get(path, query = {}) {
  const response = await fetch(`${path}?${new URLSearchParams(query)}`).catch(() => {
    throw new Error("`appswitch ui` is not responding: restart it and open the new link");
  });
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

async function read() {
  if (!listed.status) await readListings();
  const traffic = await get("v1/traffic", { seconds: byId("seconds").value, all_hosts: allHosts() });
  const isNew = (load) => load.instances && state.nodes.get(load.name)?.kind !== "service";
  if (state.documents && traffic.services.some(isNew)) await readListings();
  else if (performance.now() - listed.at > LISTINGS_EVERY) readListings().catch(() => (listed.at = 0));
  if (state.paused) return;
  state.documents = { ...listed, traffic: withDnsNames(traffic, listed) };
  state.nodes = nodesOf(state.documents);
}

async function readListings() {
  listed.at = performance.now();
  const paths = ["v1/status", "v1/services", "v1/programs", "options.json"];
  const [status, services, programs, options] = await Promise.all(paths.map((path) => get(path)));
  listed = { status, services, programs, options, at: performance.now() };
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
  const query = (name) => ({ [node.kind === "client" ? "client" : "service"]: name, limit: ROWS, all_hosts: allHosts() });
  const ask = (name) => get("v1/flows", query(name)).catch(() => []); // `follow` reports the error
  const flows = (await Promise.all(addressesOf(node.name, listed.status).map(ask))).flat();
  flows.sort((a, b) => new Date(a.time) - new Date(b.time));
  if (node.name !== state.selected) return;
  state.flows = flows;
  render();
}

async function follow() {
  const began = performance.now();
  if (!state.paused && !document.hidden) state.problem = await read().then(() => "", (error) => error.message);
  // A switch that answers slowly is asked less often.
  setTimeout(follow, Math.min(5000, Math.max(TRAFFIC_EVERY, performance.now() - began)));
  if (!document.hidden) render();
}

function render() {
  const { documents, problem, paused, trail } = state;
  const word = problem ? "disconnected" : paused ? "paused" : documents ? "live" : "loading";
  byId("state").className = word === "live" ? "live" : "";
  byId("problem").hidden = !problem;
  byId("loading").hidden = word !== "loading";
  say("state", word);
  say("problem", problem);
  say("pause", paused ? "Resume" : "Pause");
  if (!documents) return;

  const nodes = [...state.nodes.values()];
  const choices = [["auto", "automatically"], ["none", "never"], ...groupings(nodes).map((by) => [by, `by ${by.replace(/(.*)=$/, "tag $1")}`])];
  update(byId("grouping"), choices.map(([value, text]) => html("option", { value, "data-key": value }, text)));
  const found = picture(nodes, documents.traffic.links, { grouping: byId("grouping").value, search: byId("search").value, trail });
  state.boxes = found.boxes;
  draw(found, state.selected);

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

const say = (id, text) => update(byId(id), [new Text(text)]);

function select(name) {
  Object.assign(state, { selected: name, flows: [] });
  byId("details").scrollTop = 0;
  render();
  readFlows();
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

const changeTheme = () => setDark(!document.documentElement.classList.contains("dark"));

/** Does what the element's data attributes say. */
function act(target) {
  const element = target.closest("[data-open], [data-select], [data-search], [data-depth], [data-copy]");
  const data = element?.dataset ?? {};
  if ("open" in data) open(state.boxes.find((box) => box.key === data.open));
  else if ("select" in data) select(data.select);
  else if ("search" in data) go([], data.search);
  else if ("depth" in data) go(state.trail.slice(0, Number(data.depth)));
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
  0: fitAll,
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
prefersDark.addEventListener("change", () => setDark(prefersDark.matches));
setDark(prefersDark.matches);
follow();
