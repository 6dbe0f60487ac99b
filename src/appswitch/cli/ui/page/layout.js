// Places boxes, arrows and frames. Dagre arranges each connected part; the parts then fill rows, like words on a page.

import { collect, sum } from "./model.js";

const GAP = 20;
/** Arrows that all lead to the right are easier to read, so mirrored frames must gain this much in scale. */
const MIRROR_GAIN = 1.15;
/** The parts are packed into rows of this many different widths, and the best result is taken. */
const PACKINGS = 16;
/** Arrows that cross a heading are made longer at most this many times. */
const LENGTHENINGS = 4;

/** Returns the size, and places and routes by their keys. `scaleOf` returns how large a given size would be drawn. */
export function layOut(boxes, arrows, frames, scaleOf) {
  const inOneFrame = frames.flatMap((frame) => frame.boxes.map((to) => ({ from: frame.boxes[0], to })));
  const parts = connectedParts(boxes, [...arrows, ...inOneFrame]).sort((a, b) => b.length - a.length);
  const framesOf = (part) => frames.filter((frame) => part.includes(frame.boxes[0]));
  const plain = parts.map((part) => arrange(part, arrows, framesOf(part), []));
  const packed = bestPacking(plain, scaleOf);
  if (parts.every((part) => framesOf(part).length < 2)) return packed;
  // Frames with a common client lie above each other. Mirroring half of them puts the client between two columns.
  const withMirrors = parts.map((part, place) => {
    const own = framesOf(part);
    return own.length < 2 ? plain[place] : arrange(part, arrows, own, own.slice(0, Math.floor(own.length / 2)));
  });
  const mirrored = bestPacking(withMirrors, scaleOf);
  const [plainCrossings, mirroredCrossings] = [plain, withMirrors].map((all) => all.flatMap((part) => part.crossing).length);
  if (plainCrossings !== mirroredCrossings) return plainCrossings < mirroredCrossings ? packed : mirrored;
  return scaleOf(mirrored) > MIRROR_GAIN * scaleOf(packed) ? mirrored : packed;
}

function connectedParts(boxes, arrows) {
  const parent = new Map();
  const root = (box) => (parent.has(box) ? root(parent.get(box)) : box);
  for (const { from, to } of arrows) if (root(from) !== root(to)) parent.set(root(from), root(to));
  return [...collect(boxes, root).values()];
}

/**
 * Arranges one connected part. In the `mirrored` frames, arrows lead from right to left. An arrow that crosses a heading
 * is made longer, until its other end lies beside that frame and no longer above it.
 */
function arrange(boxes, allArrows, frames, mirrored) {
  if (boxes.length === 1 && !frames.length) {
    const [{ key, width, height }] = boxes;
    return { width, height, places: [[key, { x: width / 2, y: height / 2 }]], routes: [], crossing: [] };
  }
  const arrows = allArrows.filter((arrow) => boxes.includes(arrow.from));
  const lengths = new Map(arrows.map((arrow) => [arrow, 1]));
  const leftward = leftwardArrows(arrows, frames, mirrored);
  let last = arrangeOnce(boxes, lengths, frames, leftward);
  let best = last;
  for (let round = 0; round < LENGTHENINGS && last.crossing.length; round++) {
    for (const arrow of last.crossing) lengths.set(arrow, lengths.get(arrow) + 1);
    last = arrangeOnce(boxes, lengths, frames, leftward);
    if (last.crossing.length < best.crossing.length) best = last;
  }
  return best;
}

/** Returns the arrows that lead to the left: those of mirrored frames, and those that would close a cycle through a frame. */
function leftwardArrows(arrows, frames, mirrored) {
  const unitOf = (box) => frames.find((frame) => frame.boxes.includes(box)) ?? box;
  const leftward = new Set(arrows.filter(({ from, to }) => mirrored.includes(unitOf(from)) || mirrored.includes(unitOf(to))));
  if (!frames.length) return leftward;
  const toTheRight = new Map();
  const leadsTo = (start, goal, seen = new Set()) =>
    start === goal || (!seen.has(start) && (toTheRight.get(start) ?? []).some((next) => leadsTo(next, goal, seen.add(start))));
  for (const arrow of arrows) {
    const units = [unitOf(arrow.from), unitOf(arrow.to)];
    if (units[0] === units[1]) continue;
    if (leftward.has(arrow)) units.reverse();
    if (leadsTo(units[1], units[0])) {
      units.reverse();
      if (!leftward.delete(arrow)) leftward.add(arrow);
    }
    toTheRight.set(units[0], [...(toTheRight.get(units[0]) ?? []), units[1]]);
  }
  return leftward;
}

/** `lengths` maps each arrow to the least number of columns that it spans. */
function arrangeOnce(boxes, lengths, frames, leftward) {
  // Dagre keeps nodes in plain objects, so it gets numbers and none of the users' names.
  const id = new Map([...boxes, ...frames].map((box, place) => [box, `n${place}`]));
  const arrows = [...lengths.keys()];
  function edge(arrow) {
    const [v, w] = (leftward.has(arrow) ? [arrow.to, arrow.from] : [arrow.from, arrow.to]).map((box) => id.get(box));
    return { v, w, name: `e${arrows.indexOf(arrow)}` }; // a name, because two opposite arrows may have the same ends here
  }
  const spacing = boxes[0].compact ? { nodesep: 8, edgesep: 4, ranksep: 50 } : { nodesep: 36, edgesep: 14, ranksep: 64 };
  function solve(widths) {
    const graph = new dagre.graphlib.Graph({ compound: true, multigraph: true }).setGraph({ rankdir: "LR", ...spacing });
    if (frames.length) graph.graph().ranksep /= 2; // Dagre adds ranks for the sides of frames
    for (const box of boxes) graph.setNode(id.get(box), { width: widths.get(box) ?? box.width, height: box.height });
    for (const frame of frames) {
      graph.setNode(id.get(frame), {});
      for (const box of frame.boxes) graph.setParent(id.get(box), id.get(frame));
    }
    for (const arrow of arrows) graph.setEdge(edge(arrow), { width: 48, height: 20, labelpos: "c", minlen: lengths.get(arrow) });
    dagre.layout(graph);
    for (const box of boxes) graph.node(id.get(box)).width = box.width;
    return graph;
  }
  // A frame that is narrower than its heading gets the difference as room around its widest box, or else the whole width.
  const widths = new Map();
  let graph = solve(widths);
  for (const isLastTry of [false, true]) {
    const lack = (frame) => frame.heading.width - graph.node(id.get(frame)).width;
    const narrow = frames.filter((frame) => lack(frame) > 0);
    for (const frame of narrow) {
      const widest = frame.boxes.reduce((a, b) => (b.width > a.width ? b : a));
      widths.set(widest, isLastTry ? frame.heading.width : widest.width + lack(frame));
    }
    if (narrow.length) graph = solve(widths);
  }
  const headings = frames.map((frame) => [graph.node(id.get(frame)), frame.heading]);
  const added = makeRoomForHeadings(graph, headings);
  const routes = arrows.map((arrow) => {
    const way = route(graph, edge(arrow));
    const points = headings.reduce((soFar, [frame, heading]) => belowHeading(soFar, frame, heading), way.points);
    return [arrow.key, { ...way, points: leftward.has(arrow) ? points.reverse() : points }];
  });
  return {
    width: graph.graph().width,
    height: graph.graph().height + added + GAP,
    places: [...boxes, ...frames].map((box) => [box.key, graph.node(id.get(box))]),
    routes,
    crossing: arrows.filter((_, place) => headings.some(([frame, heading]) => crosses(routes[place][1].points, frame, heading))),
  };
}

/** Returns whether a route may pass through a frame's heading. Each curve stays within the rectangle of its ends. */
function crosses(points, frame, heading) {
  const [left, top] = [frame.x - frame.width / 2, frame.y - frame.height / 2];
  const overlaps = (a, b, start, size) => Math.max(a, b) > start + 1 && Math.min(a, b) < start + size - 1;
  return points.slice(1).some(({ x, y }, place) =>
    overlaps(x, points[place].x, left, heading.width) && overlaps(y, points[place].y, top, heading.height));
}

/** Moves down all that lies below the top of a frame, by the height of its heading. Gives the height that this adds. */
function makeRoomForHeadings(graph, headings) {
  const gaps = headings.map(([frame, { height }]) => ({ top: frame.y - frame.height / 2, height }));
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
function route(graph, edge) {
  const { x, y, points } = graph.edge(edge);
  const reach = 12 * Math.sign(points.at(-1).x - points[0].x); // the arrow is level below its label
  const bends = points.slice(1, -1).flatMap((bend) => (bend.x === x ? [{ x: x - reach, y }, { x: x + reach, y }] : [bend]));
  const side = (box, next) => ({
    x: box.x + (Math.sign(next.x - box.x) * box.width) / 2,
    y: box.y + (Math.tanh((next.y - box.y) / 60) * box.height) / 4,
  });
  return { x, y, points: [side(graph.node(edge.v), bends[0]), ...bends, side(graph.node(edge.w), bends.at(-1))] };
}

/** Makes a route pass the sides of a frame below its heading, at the level that it has inside. */
function belowHeading(points, frame, heading) {
  const isInside = ({ x, y }) => Math.abs(x - frame.x) < frame.width / 2 && Math.abs(y - frame.y) < frame.height / 2;
  const headingEnd = frame.y - frame.height / 2 + heading.height;
  return points.flatMap((point, place) => {
    const previous = points[place - 1];
    if (!previous || isInside(previous) === isInside(point)) return [point];
    const [inner, outer] = isInside(point) ? [point, previous] : [previous, point];
    const x = frame.x + (Math.sign(outer.x - inner.x) * frame.width) / 2;
    const passesSide = (x - inner.x) * (outer.x - x) > 0;
    return passesSide && outer.y < headingEnd ? [{ x, y: inner.y }, point] : [point];
  });
}

/** Returns the packing that is drawn largest. */
function bestPacking(parts, scaleOf) {
  const [narrowest, oneRow] = [Math.max(0, ...parts.map((part) => part.width)), sum(parts, "width") + GAP * parts.length];
  const rooms = Array.from({ length: PACKINGS + 1 }, (_, step) => narrowest * (oneRow / narrowest) ** (step / PACKINGS));
  return rooms.map((room) => pack(parts, room)).reduce((best, next) => (scaleOf(next) > scaleOf(best) ? next : best));
}

/** Fills rows that are at most `room` wide. */
function pack(parts, room) {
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
