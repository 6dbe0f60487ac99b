"""A web server to debug, which answers with the name of its copy."""

import os
from http.server import BaseHTTPRequestHandler, HTTPServer


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        name = os.environ["APPSWITCH_APP"]
        self.send_response(200)
        self.end_headers()
        self.wfile.write(f"page of {name}\n".encode())


HTTPServer(("127.0.0.1", 8000), Handler).serve_forever()
