"""Times commands for bench/features/sandbox.py, as the user and in the namespaces of the measured programs.

It reads {"start": ARGV} or {"download": ARGV} from each line of its input, and prints milliseconds. A start is timed
from outside. A download is timed by curl, so that it does not include the start.
"""

import json
import subprocess
import sys
import time

for line in sys.stdin:
    [(kind, argv)] = json.loads(line).items()
    started_at = time.monotonic()
    done = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    seconds = time.monotonic() - started_at
    if done.returncode:
        sys.exit(f"{argv} failed: {done.stderr}")
    if kind == "download":
        seconds = sum(map(float, done.stdout.split()))
    print(seconds * 1000, flush=True)
