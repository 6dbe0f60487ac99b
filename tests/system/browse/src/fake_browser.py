"""Takes the place of a browser: it records its arguments in $HOME, uses the proxy once, and runs until it is killed."""

import json
import os
import re
import signal
import socket
import sys
from pathlib import Path

arguments = sys.argv[1:]
text = " ".join(arguments)
if "--profile" in arguments:
    text = Path(arguments[arguments.index("--profile") + 1], "user.js").read_text()
port = int(re.search(r'(?:invalid:|socks_port", )(\d+)', text)[1])
record = Path.home() / f"browser.{os.getpid()}"
record.write_text(json.dumps({"pid": os.getpid(), "port": port, "arguments": arguments}))
record.replace(record.with_suffix(".json"))
with socket.create_connection(("127.0.0.1", port)):  # the proxy cannot tell the user of a closed connection
    signal.pause()
