"""idle_connections.py ADDRESS PORT COUNT: opens idle connections and prints "ready".

Exits as soon as the server closes a connection.
"""

import select
import socket
import sys

address, port, count = sys.argv[1:]
connections = [socket.create_connection((address, int(port))) for _ in range(int(count))]
poll = select.poll()
for connection in connections:
    poll.register(connection, select.POLLIN)
print("ready", flush=True)
poll.poll()
sys.exit("an idle connection was closed")
