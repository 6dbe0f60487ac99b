"""Usage: read_slowly.py CMD…. Reads the output of a download slowly, and says whether it was complete."""

import subprocess
import sys
import time

LINES = 16_000
BYTES_PER_SECOND = 20e6

with subprocess.Popen(sys.argv[1:], stdout=subprocess.PIPE, bufsize=0) as client:
    received = bytearray()
    while data := client.stdout.read(65536):
        received += data
        time.sleep(len(data) / BYTES_PER_SECOND)
count = received.count(b"served-page")
print("complete" if count == LINES else f"{count} of {LINES} lines arrived")
