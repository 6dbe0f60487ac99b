// Places boxes and arrows. Dagre arranges each connected part; the parts then fill rows, like words on a page.

import { collect } from "./model.js";

const GAP = 20;

/** `aspect`: the window's width by its height. Gives the size, and places and routes by their keys. */
export function layOut(boxes, arrows, aspect) {
  const parts = connectedParts(boxes, arrows).sort((a, b) => b.length - a.length);
  return pack(parts.map((part) => arrange(part, arrows)), aspect);
}

function connectedParts(boxes, arrows) {
  const parent = new Map();
  const root = (box) => (parent.has(box) ? root(parent.get(box)) : box);
  for (const { from, to } of arrows) if (root(from) !== root(to)) parent.set(root(from), root(to));
  return [...collect(boxes, root).values()];
}

function arrange(boxes, allArrows) {
  if (boxes.length === 1) {
    const [{ key, width, height }] = boxes;
    return { width, height, places: [[key, { x: width / 2, y: height / 2 }]], routes: [] };
  }
  // Dagre keeps nodes in plain objects, so it gets numbers and none of the users' names.
  const id = new Map(boxes.map((box, place) => [box, `n${place}`]));
  const arrows = allArrows.filter((arrow) => id.has(arrow.from));
  const spacing = boxes[0].compact ? { nodesep: 8, edgesep: 4, ranksep: 50 } : { nodesep: 36, edgesep: 14, ranksep: 64 };
  const graph = new dagre.graphlib.Graph().setGraph({ rankdir: "LR", ...spacing });
  for (const box of boxes) graph.setNode(id.get(box), { width: box.width, height: box.height });
  for (const { from, to } of arrows) graph.setEdge(id.get(from), id.get(to), { width: 48, height: 20, labelpos: "c" });
  dagre.layout(graph);
  return {
    width: graph.graph().width,
    height: graph.graph().height + GAP,
    places: boxes.map((box) => [box.key, graph.node(id.get(box))]),
    routes: arrows.map(({ key, from, to }) => [key, route(graph, id.get(from), id.get(to))]),
  };
}

/** Dagre aims at a box's middle, and so through its neighbours. Ours leave and enter at the sides. */
function route(graph, from, to) {
  const { x, y, points } = graph.edge(from, to);
  const reach = 12 * Math.sign(points.at(-1).x - points[0].x); // the arrow is level below its label
  const bends = points.slice(1, -1).flatMap((bend) => (bend.x === x ? [{ x: x - reach, y }, { x: x + reach, y }] : [bend]));
  const side = (box, next) => ({
    x: box.x + (Math.sign(next.x - box.x) * box.width) / 2,
    y: box.y + (Math.tanh((next.y - box.y) / 60) * box.height) / 4,
  });
  return { x, y, points: [side(graph.node(from), bends[0]), ...bends, side(graph.node(to), bends.at(-1))] };
}

function pack(parts, aspect) {
  const area = parts.reduce((total, part) => total + (part.width + GAP) * (part.height + GAP), 0);
  const room = Math.max(Math.sqrt(area * aspect), ...parts.map((part) => part.width));
  const found = { width: 0, height: 0, places: new Map(), routes: new Map() };
  let [left, top] = [0, 0];
  for (const part of parts) {
    if (left + part.width > room) [left, top] = [0, found.height + GAP];
    const moved = ({ x, y }) => ({ x: x + left, y: y + top });
    for (const [key, place] of part.places) found.places.set(key, moved(place));
    for (const [key, way] of part.routes) found.routes.set(key, { ...moved(way), points: way.points.map(moved) });
    found.width = Math.max(found.width, left + part.width);
    found.height = Math.max(found.height, top + part.height);
    left += part.width + GAP;
  }
  return found;
}
