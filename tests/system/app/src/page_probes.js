// Returns the copy that answers each kind of request that a page can make to plain localhost.
const api = "http://localhost:9000";
const text = (url, options) => fetch(url, options).then((response) => response.text());
const add = (tag, properties) => document.body.appendChild(Object.assign(document.createElement(tag), properties));
const load = (properties) => new Promise((onload) => add("script", { ...properties, onload, onerror: onload }));
const message = (target) => new Promise((resolve) => (target.onmessage = (event) => resolve(event.data)));

async function probe() {
  const found = {};
  // This names no page.
  await load({ referrerPolicy: "no-referrer", src: `${api}/classic.js` });
  found.unnamed = window.classic ?? "refused";
  await load({ src: `${api}/classic.js` });
  found.script = window.classic;
  found.module = (await import(`${api}/module.js`)).default;
  found.fetch = await text(`${api}/name`);
  found.preflight = await text(`${api}/name`, { method: "PUT" });
  found.address = await text("http://127.0.0.1:9000/name");
  found.websocket = await message(new WebSocket("ws://localhost:9000/"));
  add("iframe", { src: `${api}/` });
  found.frame = await message(window);
  found.credentials = await text(`${api}/name`, { credentials: "include" });
  return found;
}

return probe();
