"""Calls Docker's API as its libraries do, and prints the results as JSON.

With the argument `late`, it asks for a container's exit code only once that is gone. Otherwise it asks first.
"""

import http.client
import json
import os
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote

BOX = os.environ["BOX"]
SERVE = ["httpd", "-f", "-h", "/www"]


def send(method, path, body=None):
    connection = http.client.HTTPConnection("docker")
    connection.sock = socket.socket(socket.AF_UNIX)
    connection.sock.connect(os.environ.get("DOCKER_HOST", "/run/docker.sock").removeprefix("unix://"))
    connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
    return connection.getresponse()


def call(method, path, body=None):
    reply = send(method, path, body)
    data = reply.read()
    assert reply.status < 300, (path, data)
    return json.loads(data or "null")


def create(command, name="", **fields):
    return call("POST", f"/containers/create?name={name}", {"Image": BOX, "Cmd": command, **fields})["Id"]


def serve(port, name="", **fields):
    host = {"PortBindings": {"80": [{"HostPort": port}]}, "NetworkMode": "net"}
    key = create(SERVE, name, ExposedPorts={"80": {}}, HostConfig=host, **fields)
    call("POST", f"/containers/{key}/start")
    return key


def output(command):
    return subprocess.run(command, shell=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def page(port):
    return output(f"curl -fs --retry 20 --retry-delay 1 --retry-all-errors 127.0.0.1:{port}")


def exit_code():
    key = create(["sh", "-c", "exit 3"], HostConfig={"AutoRemove": True})
    wait = f"/containers/{key}/wait?condition=removed"
    early = None if sys.argv[1] == "late" else send("POST", wait)
    call("POST", f"/containers/{key}/start")
    while send("GET", f"/containers/{key}/json").status != 404:
        time.sleep(0.02)
    return json.load(early or send("POST", wait)).get("StatusCode")


def publishing(port):
    rows = call("GET", f"/containers/json?filters={quote(json.dumps({'publish': [port]}))}")
    return [row["Names"][0] for row in rows]


call("POST", "/networks/create", {"Name": "net"})
web = serve("8123", "web", NetworkingConfig={"EndpointsConfig": {"net": {"Aliases": ["site"]}}})
aliases = call("GET", "/containers/web/json")["NetworkSettings"]["Networks"]["net"]["Aliases"]
results = {
    "a port without a protocol": page(8123),
    "exit codes of containers that remove themselves": [exit_code() for _ in range(5)],
    "a qualified name": output(f"docker run --rm --network net {BOX} wget -qO- http://site.net/"),
    "aliases": [alias for alias in aliases if alias.startswith("site")],
    "publishing 8123": publishing("8123"),
    "publishing 80": publishing("80"),
    "the name in statistics": call("GET", "/containers/web/stats?stream=false")["name"],
}
with ThreadPoolExecutor() as pool:
    list(pool.map(serve, ["8000-8002"] * 3))
results["pages at the ports of a range"] = [page(port) for port in (8000, 8001, 8002)]
call("POST", "/containers/web/rename?name=other")
renames = send("GET", f"/events?since=1&filters={quote(json.dumps({'container': [web], 'event': ['rename']}))}")
results["the earlier name"] = json.loads(renames.readline())["Actor"]["Attributes"]["oldName"]
print(json.dumps(results))
