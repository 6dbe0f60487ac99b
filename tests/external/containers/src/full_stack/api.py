"""An API at localhost:8000 that admits only the page at localhost:5173, and saves items after a login."""

import secrets
import subprocess
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

ORIGIN = "http://localhost:5173"
COOKIE = f"session={secrets.token_hex()}"


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        is_login = self.path == "/login" and body == "secret"
        if self.headers["Origin"] != ORIGIN or not (is_login or self.headers["Cookie"] == COOKIE):
            self.send_error(403)
            return
        if not is_login:
            psql = ["psql", "-h", "localhost", "-U", "app", "-v", f"title={body}", "postgres"]
            subprocess.run(psql, input=b"insert into items values (:'title')", check=True)
        self.send_response(204)
        self.send_header("Set-Cookie", COOKIE)
        self.send_header("Access-Control-Allow-Origin", ORIGIN)
        self.send_header("Access-Control-Allow-Credentials", "true")
        self.end_headers()


ThreadingHTTPServer(("127.0.0.1", 8000), Handler).serve_forever()
