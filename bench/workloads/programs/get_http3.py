"""get_http3.py ADDRESS PORT FILE: downloads a file with ngtcp2's client, and prints "kB seconds" if it equals FILE."""

import filecmp
import subprocess
import sys
import tempfile
import time
from pathlib import Path

address, port, path = sys.argv[1:]
original = Path(path)
with tempfile.TemporaryDirectory(dir=original.parent) as folder:
    options = ["-q", "--exit-on-all-streams-close", "--timeout=3s", "--handshake-timeout=1s", f"--download={folder}"]
    started_at = time.monotonic()
    subprocess.run(["gtlsclient", *options, address, port, f"https://bench.test/{original.name}"], stdout=sys.stderr)
    seconds = time.monotonic() - started_at
    copy = Path(folder, original.name)
    if not (copy.exists() and filecmp.cmp(original, copy, shallow=False)):
        sys.exit("the file did not arrive intact")
print(original.stat().st_size // 1000, f"{seconds:f}")
