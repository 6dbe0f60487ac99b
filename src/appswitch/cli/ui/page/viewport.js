// Pans and zooms the map. It fits the window until the user moves it.

import { byId } from "./dom.js";

const MARGIN = { x: 24, y: 52 };
/** Below this scale, boxes lose their captions, and a box that is selected is enlarged. */
const READABLE = 0.65;
const SMALLEST = 0.05;
const map = byId("map");
let content = { width: 0, height: 0 };
let view = { x: 0, y: 0, scale: 1 };
let moved = false;

export const windowSize = () => [map.clientWidth, map.clientHeight];

/** The scale at which content of this size fills the window. */
export const fitting = ({ width, height }) =>
  Math.min((map.clientWidth - 2 * MARGIN.x) / width, (map.clientHeight - 2 * MARGIN.y) / height);
export const fits = (size) => fitting(size) >= READABLE;

function show(next, byUser) {
  [view, moved] = [next, byUser];
  byId("view").setAttribute("transform", `translate(${view.x} ${view.y}) scale(${view.scale})`);
}

/** Shows the whole map, however small it gets, because a box beyond the edge may be the one that is down. */
export function fit() {
  const scale = Math.max(SMALLEST, Math.min(1.25, fitting(content) || 1));
  show({ x: (map.clientWidth - scale * content.width) / 2, y: (map.clientHeight - scale * content.height) / 2, scale }, false);
}

export function setContent(size) {
  content = size;
  if (!moved) fit();
}

export function zoom(factor, x = map.clientWidth / 2, y = map.clientHeight / 2) {
  const scale = Math.max(SMALLEST, Math.min(3, view.scale * factor));
  const by = scale / view.scale;
  show({ x: x - by * (x - view.x), y: y - by * (y - view.y), scale }, true);
}

const pan = (x, y) => show({ ...view, x: view.x + x, y: view.y + y }, true);

map.addEventListener("wheel", (event) => {
  event.preventDefault();
  const { left, top } = map.getBoundingClientRect();
  zoom(Math.exp(-event.deltaY / 500), event.clientX - left, event.clientY - top);
}, { passive: false });

map.addEventListener("pointermove", (event) => {
  if (event.buttons !== 1 || event.target !== map) return;
  map.setPointerCapture(event.pointerId);
  pan(event.movementX, event.movementY);
});

/** Brings a box into sight, at a size that can be read. */
export function reveal(element) {
  if (view.scale < READABLE) zoom(READABLE / view.scale);
  const [box, all] = [element, map].map((each) => each.getBoundingClientRect());
  if (box.left < all.left || box.right > all.right || box.top < all.top || box.bottom > all.bottom) {
    pan((all.left + all.right - box.left - box.right) / 2, (all.top + all.bottom - box.top - box.bottom) / 2);
  }
}

byId("stage").addEventListener("focusin", ({ target }) => {
  if (target.matches(".box:focus-visible")) reveal(target);
});

new ResizeObserver(() => setContent(content)).observe(byId("stage"));
