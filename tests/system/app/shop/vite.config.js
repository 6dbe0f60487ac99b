// Answers the page over the WebSocket, so that the test knows when that is open.
const echo = {
  name: "echo",
  configureServer: (server) => void server.ws.on("shop:ping", (_, client) => client.send("shop:pong")),
};

export default { plugins: [echo], server: { proxy: { "/api": "http://127.0.0.1:5000" } } };
