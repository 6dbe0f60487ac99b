"""Opens a network with a server, a daemon that ignores SIGTERM, and an application. Then waits to be killed."""

import signal
from pathlib import Path

from appswitch.testing import Network

Path("app.toml").write_text('name = "shop"\n[job]\nrun = "sleep 600"\nready = "start"\nrestart = "always"\n')
with Network() as network:
    network.start(["busybox", "httpd", "-f", "-p", "80"], name="web")
    network.run(["sh", "-c", "trap '' TERM; setsid sleep 600 &"])
    network.up()
    network.run(["busybox", "nc", "web", "80"], input=b"GET / HTTP/1.0\r\n\r\n", check=True, capture_output=True)
    print(f"open in {network.run_dir}", flush=True)
    signal.pause()
