"""Children end while it makes requests."""

import os
import signal
from http.client import HTTPConnection

signal.signal(signal.SIGCHLD, lambda *_: None)
for _ in range(20):
    os.posix_spawnp("true", ["true"], {})
    connection = HTTPConnection("web", timeout=10)
    connection.request("GET", "/")
    connection.getresponse().read()
print("complete")
