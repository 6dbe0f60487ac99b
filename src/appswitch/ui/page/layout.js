// Places boxes, arrows and frames. Dagre arranges each connected part; the parts then fill rows, like words on a page.

import { collect, sum } from "./model.js";

const GAP = 20;

/** `aspect`: the window's width by its height. Gives the size, and places and routes by their keys. */
export function layOut(boxes, arrows, frames, aspect) {
  const inOneFrame = frames.flatMap((frame) => frame.boxes.map((to) => ({ from: frame.boxes[0], to })));
  const parts = connectedParts(boxes, [...arrows, ...inOneFrame]).sort((a, b) => b.length - a.length);
  return pack(parts.map((part) => arrange(part, arrows, frames.filter((frame) => part.includes(frame.boxes[0])))), aspect);
}

function connectedParts(boxes, arrows) {
  const parent = new Map();
  const root = (box) => (parent.has(box) ? root(parent.get(box)) : box);
  for (const { from, to } of arrows) if (root(from) !== root(to)) parent.set(root(from), root(to));
  return [...collect(boxes, root).values()];
}

function arrange(boxes, allArrows, frames) {
  if (boxes.length === 1 && !frames.length) {
    const [{ key, width, height }] = boxes;
    return { width, height, places: [[key, { x: width / 2, y: height / 2 }]], routes: [] };
  }
  // Dagre keeps nodes in plain objects, so it gets numbers and none of the users' names.
  const id = new Map([...boxes, ...frames].map((box, place) => [box, `n${place}`]));
  const arrows = allArrows.filter((arrow) => id.has(arrow.from));
  const spacing = boxes[0].compact ? { nodesep: 8, edgesep: 4, ranksep: 50 } : { nodesep: 36, edgesep: 14, ranksep: 64 };
  function solve(widened) {
    const graph = new dagre.graphlib.Graph({ compound: true }).setGraph({ rankdir: "LR", ...spacing });
    if (frames.length) graph.graph().ranksep /= 2; // Dagre adds ranks for the sides of frames
    for (const box of boxes) graph.setNode(id.get(box), { width: box.width, height: box.height });
    for (const frame of frames) {
      graph.setNode(id.get(frame), {});
      for (const box of frame.boxes) graph.setParent(id.get(box), id.get(frame));
    }
    for (const { boxes: [first], heading } of widened) graph.node(id.get(first)).width = Math.max(first.width, heading.width);
    for (const { from, to } of arrows) graph.setEdge(id.get(from), id.get(to), { width: 48, height: 20, labelpos: "c" });
    dagre.layout(graph);
    for (const box of boxes) graph.node(id.get(box)).width = box.width;
    return graph;
  }
  let graph = solve([]);
  const narrow = frames.filter((frame) => graph.node(id.get(frame)).width < frame.heading.width);
  if (narrow.length) graph = solve(narrow);
  const added = makeRoomForHeadings(graph, frames.map((frame) => [graph.node(id.get(frame)), frame.heading.height]));
  return {
    width: graph.graph().width,
    height: graph.graph().height + added + GAP,
    places: [...boxes, ...frames].map((box) => [box.key, graph.node(id.get(box))]),
    routes: arrows.map(({ key, from, to }) => [key, route(graph, id.get(from), id.get(to))]),
  };
}

/** Moves down all that lies below the top of a frame, by the height of its heading. Gives the height that this adds. */
function makeRoomForHeadings(graph, headings) {
  const gaps = headings.map(([frame, height]) => ({ top: frame.y - frame.height / 2, height }));
  const moved = (y) => gaps.reduce((total, gap) => total + (gap.top < y ? gap.height : 0), y);
  const frames = new Set(headings.map(([frame]) => frame));
  const edges = graph.edges().map((edge) => graph.edge(edge));
  const points = [...graph.nodes().map((node) => graph.node(node)), ...edges, ...edges.flatMap((edge) => edge.points)];
  for (const point of new Set(points)) if (!frames.has(point)) point.y = moved(point.y);
  for (const frame of frames) {
    const [top, bottom] = [moved(frame.y - frame.height / 2), moved(frame.y + frame.height / 2)];
    Object.assign(frame, { y: (top + bottom) / 2, height: bottom - top });
  }
  return sum(gaps, "height");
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
    for (const [key, place] of part.places) found.places.set(key, { ...place, ...moved(place) });
    for (const [key, way] of part.routes) found.routes.set(key, { ...moved(way), points: way.points.map(moved) });
    found.width = Math.max(found.width, left + part.width);
    found.height = Math.max(found.height, top + part.height);
    left += part.width + GAP;
  }
  return found;
}
