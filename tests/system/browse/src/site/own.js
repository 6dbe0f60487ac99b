// A page at the project's own name for 127.0.0.1, which uses localhost.
export default async function () {
  const post = await fetch("http://localhost:8000/seen?name=own-page", { method: "POST", body: "text" });
  const socket = new WebSocket("ws://localhost:8000/socket");
  const message = await new Promise((resolve, reject) => Object.assign(socket, { onmessage: resolve, onerror: reject }));
  return { post: await post.text(), websocket: message.data };
}
