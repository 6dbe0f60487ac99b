"""What another user can do in a run directory: prints, in JSON, each path that it can open or connect to."""

import json
import os
import socket
import stat
import sys


def usable(path):
    try:
        if stat.S_ISSOCK(os.stat(path).st_mode):
            kinds = {"dns.sock": socket.SOCK_SEQPACKET, "udp.sock": socket.SOCK_DGRAM, "queues": socket.SOCK_SEQPACKET}
            kind = kinds.get(os.path.basename(path).partition("-")[0], socket.SOCK_STREAM)
            with socket.socket(socket.AF_UNIX, kind) as sock:
                sock.connect(path)
        elif os.path.isdir(path):
            os.listdir(path)
        else:
            open(path).close()
    except OSError:
        return False
    return True


top, *below = sys.argv[1:]
print(json.dumps([name for name in below if usable(os.path.join(top, name))]))
