"""A site for tests of browsers: `serve.py ADDRESS PORT [CERTIFICATE]`. It answers with the name of its folder.

The page at /NAME.html runs NAME.js, whose default export is posted to the server and saved as NAME.json.
/seen?name=NAME adds a line to the file `seen`, and redirects to the parameter `next` if there is one.
/download?COUNT has that many numbered lines.
"""

import base64
import hashlib
import json
import socket
import ssl
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

ME = Path.cwd().name
PAGE = """<!DOCTYPE html><title>{name}</title><script type=module>
import run from "/{name}.js";
const result = await run("{me}").catch(String);
if (result !== undefined) await fetch("/{name}.json", {{method: "POST", body: JSON.stringify(result)}});
</script>"""
SCRIPT = {"Content-Type": "text/javascript"}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        url = urlsplit(self.path)
        name, _, suffix = url.path[1:].partition(".")
        if name == "socket":
            self.upgrade()
        elif name == "seen":
            self.record()
        elif suffix == "html":
            self.answer(PAGE.format(name=name, me=ME), {"Content-Type": "text/html"})
        elif suffix == "js":
            self.answer(Path(f"{name}.js").read_text().replace("$ME", ME), SCRIPT)
        elif name == "api":  # its CORS rule names the page by localhost, as a project's settings do
            self.answer(ME, {"Access-Control-Allow-Origin": "http://localhost:8000"})
        elif name == "login":
            back = f"{parse_qs(url.query)['back'][0]}&login={ME}"
            self.answer("", {"Location": back, "Set-Cookie": f"session={ME}; Secure; Max-Age=600"}, 302)
        elif name == "assets":
            self.answer('<link href="http://localhost:8000/a.css">', {"Content-Type": "text/html"})
        elif name == "download":
            self.answer("".join(f"{number:09}\n" for number in range(int(url.query))))
        elif name == "cookie":
            self.answer(self.headers.get("Cookie", ""))
        else:
            self.answer(ME)

    def do_POST(self):
        body = self.read_body()
        if self.path.startswith("/seen"):
            self.record()
            return
        result = json.loads(body)
        Path("result.new").write_text(json.dumps(result))
        Path("result.new").replace(self.path[1:])
        self.answer("")

    def read_body(self):
        if "Transfer-Encoding" not in self.headers:
            return self.rfile.read(int(self.headers["Content-Length"]))
        body = b""
        while chunk := self.rfile.read(int(self.rfile.readline(), 16) + 2)[:-2]:
            body += chunk
        return body

    def record(self):
        query = parse_qs(urlsplit(self.path).query)
        with open("seen", "a") as file:
            print(query["name"][0], file=file)
        if "next" in query:
            self.answer("", {"Location": query["next"][0]}, 303)
        else:
            self.answer(ME)

    def answer(self, body, headers=None, status=200):
        common = {"Access-Control-Allow-Origin": "*", "Referrer-Policy": "same-origin", "Cache-Control": "no-store"}
        self.send_response(status)
        for name, value in (common | (headers or {}) | {"Content-Length": str(len(body))}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body.encode())

    def upgrade(self):
        digest = hashlib.sha1(f"{self.headers['Sec-WebSocket-Key']}258EAFA5-E914-47DA-95CA-C5AB0DC85B11".encode())
        self.send_response(101)
        self.send_header("Upgrade", "websocket")
        self.send_header("Connection", "Upgrade")
        self.send_header("Sec-WebSocket-Accept", base64.b64encode(digest.digest()).decode())
        self.end_headers()
        self.wfile.write(bytes([0x81, len(ME)]) + ME.encode())
        self.rfile.read(1)
        self.close_connection = True


class Server(ThreadingHTTPServer):
    address_family = socket.AF_INET6 if ":" in sys.argv[1] else socket.AF_INET
    request_queue_size = 4096

    def server_bind(self):  # without the lookup of its own name
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.socket.bind(self.server_address)


server = Server((sys.argv[1], int(sys.argv[2])), Handler)
for certificate in sys.argv[3:]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
print("serving", flush=True)
server.serve_forever()
