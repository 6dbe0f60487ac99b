"""vouch.py RUN_DIR SERVER CLIENT...: connect as a switch does, and print whether each client is admitted, as JSON.

RUN_DIR is a member's, and provides the cluster's key. SERVER is a program's name, or an outside ADDRESS:PORT behind the
egress gateway. Each CLIENT is USER@HOST or "outside". With the prefix "keyless:", its header has another key.
"""

import json
import os
import pwd
import socket
import sys

from appswitch.cluster import keys
from appswitch.cluster.router import membership
from appswitch.model.address import pack
from appswitch.model.policy.party import Party, outsider
from appswitch.model.service import TCP
from appswitch.peer.header import connection, egress
from appswitch.peer.header.keys import KeyRing
from appswitch.table.cluster import gateways
from appswitch.table.store import Table

CLIENT_ADDRESS = pack("10.9.9.9")
TIMEOUT = 5


def find(table, server):
    """Return the server's row, and what to send after the header to get an answer."""
    address, _, port = server.partition(":")
    if port:
        [gateway] = gateways.gateways(table.records, "")
        return egress.row(gateway.connections, pack(address), int(port)), egress.BLOCKING
    [row] = (row for row in table.all_services() if row.name == server and row.proto == TCP)
    return row, b"?"


def party(client):
    if client == "outside":
        return outsider(CLIENT_ADDRESS)
    user, host = client.split("@")
    return Party("client", CLIENT_ADDRESS, (), pwd.getpwnam(user).pw_uid, user, host)


def is_admitted(row, request, secret, client):
    is_keyless, _, client = client.rpartition(":")
    ring = KeyRing([keys.derive(keys.new_secret() if is_keyless else secret, keys.HEADER)])
    header = connection.Sender(os.urandom).write(ring, row, CLIENT_ADDRESS, 4000, row.vip, row.port, (), party(client))
    try:
        with socket.create_connection(row.real, TIMEOUT) as sock:
            sock.sendall(header + request)
            return bool(sock.recv(1))
    except (ConnectionResetError, TimeoutError):
        return False


def main(run_dir, server, *clients):
    row, request = find(Table(f"{run_dir}/table", readonly=True), server)
    secret = membership.load(f"{run_dir}.cluster").ring.secret
    print("outcomes:", json.dumps([is_admitted(row, request, secret, client) for client in clients]))


main(*sys.argv[1:])
