// A page of an outside site. It tries each way to the copy's servers, then sends its user there in the allowed ways.
const element = (tag, properties) =>
  new Promise((resolve) => {
    document.body.append(Object.assign(document.createElement(tag), { onload: resolve, onerror: resolve }, properties));
  });
const at = (name, host = "localhost") => `http://${host}:8000/seen?name=${name}`;
const hidden = { mode: "no-cors", referrerPolicy: "no-referrer" };

const attempts = {
  cors: (name) => fetch(at(name)),
  opaque: (name) => fetch(at(name, "127.0.0.1"), { mode: "no-cors" }),
  hidden: (name) => fetch(at(name), hidden),
  post: (name) => fetch(at(name, "api.localhost"), { ...hidden, method: "POST", body: "text" }),
  redirected: (name) => fetch(`/login?back=${encodeURIComponent(at(name))}`, hidden),
  "own-name": (name) => fetch(at(name, "own.example"), { mode: "no-cors" }),
  "own-name-post": (name) => fetch(at(name, "own.example"), { ...hidden, method: "POST", body: "text" }),
  "copy-name": (name) => fetch(at(name, "shop")),
  image: (name) => element("img", { referrerPolicy: "no-referrer", src: at(name) }),
  script: (name) => element("script", { src: at(name) }),
  frame: (name) =>
    new Promise((resolve) => {
      element("iframe", { src: at(name) }).then(resolve);
      setTimeout(resolve, 1000); // Firefox has no event for a frame that fails
    }),
  websocket: (name) =>
    new Promise((resolve) => (new WebSocket(at(name).replace("http", "ws")).onclose = resolve)),
};

export default async function () {
  const next = (url) => `&next=${encodeURIComponent(url)}`;
  if (location.search) {
    const login = `${location.origin}/login?back=${encodeURIComponent(at("oauth") + next("http://own.example:8000/own.html"))}`;
    location = at("link") + next(login);
    return;
  }
  // The server's own policy would hide the referrer from all attempts.
  document.head.append(Object.assign(document.createElement("meta"), { name: "referrer", content: "origin" }));
  await Promise.allSettled(Object.entries(attempts).map(([name, attempt]) => attempt(name)));
  const form = Object.assign(document.createElement("form"), { method: "POST", action: at("form") + next(`${location}?again`) });
  document.body.append(form);
  form.submit();
}
