// Nine ways in which a page uses localhost. Each gives the name of the copy that has answered.
const get = (url) => fetch(url).then((answer) => answer.text());

const probes = {
  script: () =>
    new Promise((resolve, reject) => {
      const element = Object.assign(document.createElement("script"), { src: "http://localhost:9000/classic.js" });
      element.onload = () => resolve(window.classic);
      element.onerror = reject;
      document.head.append(element);
    }),
  module: async () => (await import("http://127.0.0.1:9000/module.js")).default,
  ipv6: () => get("http://[::1]:9006/"),
  subdomain: () => get("http://readme.localhost:9000/"),
  cors: () => get("http://localhost:9000/api"),
  websocket: () =>
    new Promise((resolve, reject) => {
      const socket = new WebSocket("ws://localhost:9000/socket");
      socket.onmessage = (message) => resolve(message.data);
      socket.onerror = reject;
    }),
  worker: async () => {
    await navigator.serviceWorker.register("/worker.js");
    (await navigator.serviceWorker.ready).active.postMessage("");
    return new Promise((resolve) => (navigator.serviceWorker.onmessage = (message) => resolve(message.data)));
  },
  cookie: async () => (await get("/cookie")).replace("session=", ""),
  redirect: () => new URLSearchParams(location.search).get("login"),
};

export default async function (me) {
  if (!location.search) {
    location = `http://localhost:9000/login?back=${encodeURIComponent("http://localhost:8000/probes.html?again")}`;
    return;
  }
  const results = {};
  for (const [name, probe] of Object.entries(probes)) results[name] = await Promise.resolve().then(probe).catch(String);
  results.https = await get("https://localhost:9443/").catch(String);
  return { page: me, ...results };
}
