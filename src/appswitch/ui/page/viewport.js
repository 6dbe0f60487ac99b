// Pans and zooms the map. It fits the window until the user moves it.

import { byId } from "./dom.js";

const MARGIN = { x: 24, y: 52 };
/** The map gets smaller than this only when the user asks for it. */
const READABLE = 0.65;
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

export function fit(least = READABLE) {
  const [width, height] = [map.clientWidth, map.clientHeight];
  const scale = Math.max(least, Math.min(1.25, fitting(content) || 1));
  const x = Math.max(MARGIN.x, (width - scale * content.width) / 2);
  show({ x, y: Math.max(MARGIN.y, (height - scale * content.height) / 2), scale }, scale < READABLE);
}

export const fitAll = () => fit(0.05);

export function setContent(size) {
  content = size;
  if (!moved) fit();
}

export function zoom(factor, x = map.clientWidth / 2, y = map.clientHeight / 2) {
  const scale = Math.max(0.05, Math.min(3, view.scale * factor));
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

// A box that the keyboard reaches comes into sight.
byId("stage").addEventListener("focusin", ({ target }) => {
  if (!target.matches(".box:focus-visible")) return;
  const [box, all] = [target, map].map((element) => element.getBoundingClientRect());
  if (box.left < all.left || box.right > all.right || box.top < all.top || box.bottom > all.bottom) {
    pan((all.left + all.right - box.left - box.right) / 2, (all.top + all.bottom - box.top - box.bottom) / 2);
  }
});

new ResizeObserver(() => setContent(content)).observe(byId("stage"));
