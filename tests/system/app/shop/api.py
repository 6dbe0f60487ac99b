"""POST /api/order?user=NAME[&domain=DOMAIN] counts an order and sets a cookie. GET /api/state shows both."""

import json
import socket
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit


def add_orders(count: int) -> int:
    with socket.create_connection(("localhost", 6379)) as redis:
        redis.sendall(b"INCRBY orders %d\r\n" % count)
        return int(redis.makefile().readline()[1:])


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({"orders": add_orders(0), "cookie": self.headers.get("Cookie", "")}).encode())

    def do_POST(self) -> None:
        query = dict(parse_qsl(urlsplit(self.path).query))
        add_orders(1)
        self.send_response(204)
        domain = f"; Domain={query['domain']}" if "domain" in query else ""
        self.send_header("Set-Cookie", f"user={query['user']}; Path=/{domain}")
        self.end_headers()


ThreadingHTTPServer(("127.0.0.1", 5000), Handler).serve_forever()
