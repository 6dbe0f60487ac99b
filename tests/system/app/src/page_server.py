"""A web server at the given ports that keeps connections alive, and names its copy in every kind of response."""

import base64
import hashlib
import os
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

APP = os.environ["APPSWITCH_APP"]
WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"  # RFC 6455
#: The type and the body of each path.
FILES = {
    "/": ("text/html", f"<body>{APP}<script>parent.postMessage('{APP}', '*')</script>"),
    "/classic.js": ("text/javascript", f"window.classic = '{APP}'"),
    "/module.js": ("text/javascript", "export { default } from './imported.js'"),
    "/imported.js": ("text/javascript", f"export default '{APP}'"),
}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        if key := self.headers["Sec-WebSocket-Key"]:
            self.greet_websocket(key)
            return
        self.answer(*FILES.get(self.path.partition("?")[0], ("text/plain", APP)))

    def do_POST(self):
        self.answer("text/plain", f"{APP} got {self.rfile.read(int(self.headers['Content-Length'])).decode()}")

    def answer(self, kind, body):
        self.send_response(200)
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Cache-Control", "no-store")
        self.send_header("Access-Control-Allow-Origin", self.headers["Origin"] or "*")
        self.send_header("Access-Control-Allow-Methods", "PUT")
        self.send_header("Access-Control-Allow-Credentials", "true")
        self.end_headers()
        self.wfile.write(body.encode())

    do_PUT = do_OPTIONS = do_GET

    def greet_websocket(self, key):
        digest = hashlib.sha1((key + WEBSOCKET_GUID).encode()).digest()
        self.send_response(101)
        self.send_header("Upgrade", "websocket")
        self.send_header("Connection", "Upgrade")
        self.send_header("Sec-WebSocket-Accept", base64.b64encode(digest).decode())
        self.end_headers()
        self.wfile.write(bytes([0x81, len(APP)]) + APP.encode())
        self.rfile.read(1)
        self.close_connection = True


for port in sys.argv[1:]:
    threading.Thread(target=ThreadingHTTPServer(("127.0.0.1", int(port)), Handler).serve_forever).start()
