"""A part of the test's application: part.py [PORT]. It records events in the file `events`, and serves its folder.

It does not listen while a file `hold-PART` exists. A step without a port fails while `fail-PART` exists.
"""

import os
import signal
import subprocess
import sys
import time
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

PART = os.environ["APPSWITCH_PART"]


def record(event: str) -> None:
    with open("events", "a") as file:
        file.write(f"{event} {PART}\n")


def stop(*_: object) -> None:
    record("stop")
    os._exit(0)


signal.signal(signal.SIGTERM, stop)
record("start")
assert os.environ["SECRET"] == "a b$"
assert os.path.isdir(os.environ["HOME"])
if not sys.argv[1:]:
    sys.exit(os.path.exists(f"fail-{PART}"))
subprocess.run(["setsid", "--fork", "sleep", "12345"], check=True)  # a daemon, which must end with the part
while os.path.exists(f"hold-{PART}"):
    time.sleep(0.05)
ThreadingHTTPServer(("", int(sys.argv[1])), SimpleHTTPRequestHandler).serve_forever()
