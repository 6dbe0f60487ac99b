"""Runs the code on standard input in a new kernel of a Jupyter server, and prints its output or its error."""

import json
import sys
from urllib.request import Request, urlopen

import websocket

address, token = sys.argv[1:]
kernel = json.load(urlopen(Request(f"http://{address}/api/kernels?token={token}", method="POST")))["id"]
channels = websocket.create_connection(f"ws://{address}/api/kernels/{kernel}/channels?token={token}")
header = {"msg_id": "1", "msg_type": "execute_request", "session": "1", "username": "ann", "version": "5.3"}
content = {"code": sys.stdin.read(), "silent": False}
channels.send(
    json.dumps({"channel": "shell", "header": header, "parent_header": {}, "metadata": {}, "content": content})
)
while (message := json.loads(channels.recv()))["msg_type"] not in ("stream", "error"):
    pass
print(message["content"])
