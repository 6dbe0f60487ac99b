// Draws boxes, arrows and the frames of applications. They keep their places until they or the window change.

import { byId, svg, update } from "./dom.js";
import { layOut } from "./layout.js";
import { refused, unique } from "./model.js";
import { fits, fitting, setContent, windowSize } from "./viewport.js";
import { count, joined, number, rate, shorten } from "./words.js";

/** More boxes than this show only their names, and so do those that would not fit. */
const CAPTIONS = 20;
/** A frame shows this many links at most. */
const LINKS = 4;
const ruler = document.createElement("canvas").getContext("2d");
let layout = null;
let shape = "";

export function draw({ boxes, arrows, frames }, selected) {
  for (const frame of frames) frame.heading = headingOf(frame);
  for (const box of boxes) Object.assign(box, describe(box));
  setSizes(boxes, boxes.length > CAPTIONS);
  const next = JSON.stringify([
    boxes.map((box) => [box.key, box.width]),
    arrows.map((arrow) => arrow.key),
    frames.map((frame) => [frame.key, frame.heading, frame.boxes.length]),
    windowSize(),
  ]);
  if (next !== shape) {
    [shape, layout] = [next, arrange(boxes, arrows, frames, boxes.length > CAPTIONS)];
    setContent(layout);
  }
  setSizes(boxes, layout.compact);
  const chosen = boxes.find((box) => box.members.some((node) => node.name === selected));
  update(byId("frames"), frames.map(drawFrame));
  update(byId("arrows"), arrows.map((arrow) => drawArrow(arrow, chosen)));
  update(byId("boxes"), boxes.map((box) => drawBox(box, chosen)));
}

function arrange(boxes, arrows, frames, compact) {
  setSizes(boxes, compact);
  const found = layOut(boxes, arrows, frames, fitting);
  return compact || fits(found) ? { ...found, compact } : arrange(boxes, arrows, frames, true);
}

function setSizes(boxes, compact) {
  for (const box of boxes) {
    const widest = Math.max(measure(box.label, "600 14px"), compact ? 40 : Math.max(80, measure(box.caption, "11px")));
    Object.assign(box, { compact, width: 10 * Math.ceil(widest / 10) + 20, height: compact ? 26 : 48 });
  }
}

function headingOf({ name, links }) {
  const [label, shown] = [shorten(name, 40), links.slice(0, LINKS)];
  const widest = Math.max(measure(label, "600 15px"), ...shown.map((link) => measure(link, "12px")));
  return { label, links: shown, width: Math.ceil(widest) + 28, height: 22 + 17 * shown.length };
}

function measure(text, font) {
  ruler.font = `${font} system-ui, sans-serif`;
  return ruler.measureText(text).width;
}

function describe(box) {
  const colors = box.members.map((node) => node.health.color).filter((color) => color);
  const color = box.denied || colors.includes("red") ? "red" : (colors[0] ?? "");
  const isGroup = box.kind === "group";
  const state = isGroup
    ? joined(colors.length && `${colors.length} not up`, box.denied && `${number(box.denied)} denied`)
    : box.members[0].health.text;
  return {
    label: `${color ? "! " : ""}${shorten(isGroup ? box.name : labelInFrame(box.members[0]), 30)}`,
    caption: joined(caption(box), state),
    color,
    absent: !isGroup && box.members[0].isAbsent,
  };
}

/** The frame has the copy's name, so `shop/web` is `web` there, and the included `pay.shop/api` is `pay/api`. */
function labelInFrame({ label, copy }) {
  const [name, ...part] = label.split("/");
  if (!copy || !part.length) return label;
  if (name === copy) return part.join("/");
  return name.endsWith(`.${copy}`) ? [name.slice(0, -copy.length - 1), ...part].join("/") : label;
}

function caption({ kind, members, isApplication }) {
  if (kind === "group") return count(members.length, isApplication ? "part" : "member");
  const [{ name, label, role, instances, parts, health }] = members;
  if (label !== name) return "localhost";
  if (!instances.length && health.text) return "";
  if (kind !== "service") return role ?? kind;
  const ports = unique(instances.map((row) => `:${row.port}`));
  const programs = parts.length || new Set(instances.map((row) => `${row.host} ${row.program}`)).size;
  return joined(ports.length > 3 ? count(ports.length, "port") : ports.join(" "), programs > 1 && `×${programs}`);
}

const classes = (flags) => Object.keys(flags).filter((name) => flags[name]).join(" ");
export const load = (link) => (link.connects ? `${rate(link.connects_per_s)}/s` : link.open ? `${link.open} open` : "");
export const failureColor = (link) => (link.denied ? "red" : link.refusals ? "amber" : "");

/** The text and color for each kind of refusal that a link has. */
export const failures = (link) =>
  [[link.denied, "denied", "red"], [refused(link), "refused", "amber"], [link.unresolved, "unresolved", "amber"]]
    .filter(([many]) => many > 0)
    .map(([many, word, color]) => ({ text: `${number(many)} ${word}`, color }));

function drawBox(box, chosen) {
  const { x, y } = layout.places.get(box.key);
  const { key, width, height, compact, kind, color, absent, neighbour } = box;
  const outline = (shift) =>
    svg("rect", { x: shift - width / 2, y: -shift - height / 2, width, height, rx: height / (kind === "client" ? 2 : 6) });
  return svg(
    "g",
    {
      class: classes({ box: true, [kind]: true, [color]: color, absent, neighbour, selected: box === chosen }),
      transform: `translate(${x} ${y})`,
      role: "button",
      tabindex: 0,
      "aria-label": joined(box.name, box.caption),
      "data-key": key,
      "data-open": key,
    },
    svg("title", {}, joined(box.name, box.caption)),
    kind === "group" && outline(4),
    outline(0),
    svg("text", { class: "name", y: compact ? 5 : -2 }, box.label),
    !compact && svg("text", { class: "caption", y: 14 }, box.caption),
  );
}

function drawFrame({ key, heading }) {
  const { x, y, width, height } = layout.places.get(key);
  const link = (href, place) =>
    svg("a", { href, target: "_blank", rel: "noopener noreferrer" }, svg("text", { x: 14, y: 41 + 17 * place }, href));
  return svg(
    "g",
    { class: "frame", transform: `translate(${x - width / 2} ${y - height / 2})`, "data-key": key },
    svg("rect", { width, height, rx: 12 }),
    svg("text", { class: "title", x: 14, y: 23 }, heading.label),
    heading.links.map(link),
  );
}

function drawArrow(arrow, chosen) {
  const { x, y, points } = layout.routes.get(arrow.key);
  const lines = [{ text: load(arrow), color: "" }, ...failures(arrow)].filter(({ text }) => text);
  const [denied, refused] = [arrow.denied > 0, arrow.refusals > 0 && !arrow.denied];
  const faded = chosen && arrow.from !== chosen && arrow.to !== chosen;
  return svg(
    "g",
    { class: classes({ arrow: true, denied, refused, faded }), "data-key": arrow.key, "data-open": arrow.to.key },
    svg("title", {}, joined(`${arrow.from.name} → ${arrow.to.name}`, arrow.reason)),
    svg("path", { d: curve(points), "stroke-width": Math.min(4, 1.2 + 0.7 * Math.log10(1 + arrow.connects_per_s)) }),
    lines.map(({ text, color }, place) => svg("text", { class: color, x, y: y + 12 - 8 * lines.length + 16 * place }, text)),
  );
}

/** A smooth path through the points. It begins and ends level. */
function curve(points) {
  const tip = points.at(-1);
  const way = [...points.slice(0, -1), { x: tip.x - 8 * Math.sign(tip.x - points.at(-2).x), y: tip.y }];
  const rise = (a, b) => (a && b ? (b.y - a.y) / (b.x - a.x) : 0);
  const slopes = way.map((point, place) => {
    const [before, after] = [rise(way[place - 1], point), rise(point, way[place + 1])];
    return before * after > 0 ? (2 * before * after) / (before + after) : 0;
  });
  const parts = way.slice(1).map((to, place) => {
    const from = way[place];
    const step = (to.x - from.x) / 2;
    return `C${from.x + step} ${from.y + step * slopes[place]} ${to.x - step} ${to.y - step * slopes[place + 1]} ${to.x} ${to.y}`;
  });
  return `M${way[0].x} ${way[0].y}${parts.join("")}H${tip.x}`;
}

export const selectedBox = () => byId("boxes").querySelector(".selected");

/** Moves the focus to the nearest box in this direction, from the focused box or else the selected one. */
export function moveFocus(right, down) {
  const boxes = [...byId("boxes").children];
  const start = boxes.includes(document.activeElement) ? document.activeElement : selectedBox();
  if (!start) return boxes[0]?.focus();
  const from = layout.places.get(start.dataset.key);
  const ahead = boxes.flatMap((box) => {
    const to = layout.places.get(box.dataset.key);
    const [x, y] = [to.x - from.x, to.y - from.y];
    const [along, aside] = [x * right + y * down, Math.abs(x * down + y * right)];
    return along > 1 ? [{ box, distance: along + 2 * aside }] : [];
  });
  return (ahead.sort((a, b) => a.distance - b.distance)[0]?.box ?? start).focus();
}
