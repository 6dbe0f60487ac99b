// Places boxes and arrows. Dagre arranges each connected part; the parts then fill rows, like words on a page.

import { collect } from "./model.js";

export const HEIGHT = 48;
const GAP = 20;

/** `aspect`: the window's width by its height. Gives the size, and places and routes by their keys. */
export function layOut(boxes, arrows, aspect) {
  const parts = connectedParts(boxes, arrows).sort((a, b) => b.length - a.length);
  const tries = ["LR", "TB"].map((direction) => pack(parts.map((part) => arrange(part, arrows, direction)), aspect));
  const [across, down] = tries.map(({ width, height }) => Math.max(width, height * aspect));
  return across > 1000 && down < 0.85 * across ? tries[1] : tries[0];
}

function connectedParts(boxes, arrows) {
  const parent = new Map();
  const root = (box) => (parent.has(box) ? root(parent.get(box)) : box);
  for (const { from, to } of arrows) if (root(from) !== root(to)) parent.set(root(from), root(to));
  return [...collect(boxes, root).values()];
}

function arrange(boxes, allArrows, rankdir) {
  if (boxes.length === 1) {
    const [{ key, width }] = boxes;
    return { width, height: HEIGHT, places: [[key, { x: width / 2, y: HEIGHT / 2 }]], routes: [] };
  }
  // Dagre keeps nodes in plain objects, so it gets numbers and none of the users' names.
  const id = new Map(boxes.map((box, place) => [box, `n${place}`]));
  const arrows = allArrows.filter((arrow) => id.has(arrow.from));
  const graph = new dagre.graphlib.Graph().setGraph({ rankdir, nodesep: 22, edgesep: 12, ranksep: 44 });
  for (const box of boxes) graph.setNode(id.get(box), { width: box.width, height: HEIGHT });
  for (const { from, to } of arrows) graph.setEdge(id.get(from), id.get(to), { width: 60, height: 24, labelpos: "c" });
  dagre.layout(graph);
  return {
    width: graph.graph().width,
    height: graph.graph().height + GAP,
    places: boxes.map((box) => [box.key, graph.node(id.get(box))]),
    routes: arrows.map(({ key, from, to }) => [key, graph.edge(id.get(from), id.get(to))]),
  };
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
    for (const [key, route] of part.routes) found.routes.set(key, { ...moved(route), points: route.points.map(moved) });
    found.width = Math.max(found.width, left + part.width);
    found.height = Math.max(found.height, top + part.height);
    left += part.width + GAP;
  }
  return found;
}
