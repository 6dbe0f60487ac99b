"""Looks up the IPv6 addresses of `db` and of its full name in eight threads at once. Prints the different results."""

import json
import socket
from concurrent.futures import ThreadPoolExecutor


def look_up(name):
    try:
        return name, socket.getaddrinfo(name, 80, socket.AF_INET6)[0][4][0]
    except socket.gaierror:
        return name, "none"


with ThreadPoolExecutor(8) as pool:
    print(json.dumps(sorted(set(pool.map(look_up, ["db", "db.corp.test"] * 500)))))
