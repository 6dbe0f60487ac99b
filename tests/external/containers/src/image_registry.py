"""A registry of images on localhost, which keeps what is pushed to it in memory. The argument is its port."""

import hashlib
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit

stored = {}
uploads = []


class Registry(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def handle(self):
        if self.rfile.peek(1).startswith(b"\x16"):  # a client that tries TLS first needs this answer to go on without
            self.wfile.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        else:
            super().handle()

    def do_GET(self):
        if self.path == "/v2/":
            self.answer(200)
        elif found := stored.get(self.path.rpartition("/")[2]):
            kind, content = found
            self.answer(200, content, {"Content-Type": kind, "Docker-Content-Digest": digest_of(content)})
        else:
            self.answer(404)

    do_HEAD = do_GET

    def do_POST(self):
        uploads.append(self.body())
        self.answer(202, headers={"Location": f"/v2/uploads/{len(uploads) - 1}"})

    def do_PATCH(self):
        number = int(self.path.rpartition("/")[2])
        uploads[number] += self.body()
        self.answer(202, headers={"Location": self.path, "Range": f"0-{len(uploads[number]) - 1}"})

    def do_PUT(self):
        target = urlsplit(self.path)
        name, content = target.path.rpartition("/")[2], self.body()
        if "digest" in parse_qs(target.query):
            content = uploads[int(name)] + content
        else:
            stored[name] = self.headers["Content-Type"], content
        stored[digest_of(content)] = self.headers.get("Content-Type", "application/octet-stream"), content
        self.answer(201, headers={"Docker-Content-Digest": digest_of(content)})

    def body(self):
        if "chunked" not in self.headers.get("Transfer-Encoding", ""):
            return self.rfile.read(int(self.headers.get("Content-Length", 0)))
        content = b""
        while size := int(self.rfile.readline(), 16):
            content += self.rfile.read(size + 2)[:-2]
        self.rfile.readline()
        return content

    def answer(self, status, content=b"", headers=None):
        self.send_response(status)
        for key, value in {"Content-Length": len(content), **(headers or {})}.items():
            self.send_header(key, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(content)


def digest_of(content):
    return "sha256:" + hashlib.sha256(content).hexdigest()


ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Registry).serve_forever()
