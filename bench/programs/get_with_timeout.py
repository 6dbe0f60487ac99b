"""get_with_timeout.py HOST SECONDS: makes requests with non-blocking connects, and prints "requests seconds"."""

import http.client
import sys
import time

host, seconds = sys.argv[1], float(sys.argv[2])
started_at, count = time.monotonic(), 0
while (elapsed := time.monotonic() - started_at) < seconds:
    connection = http.client.HTTPConnection(host, timeout=10)
    connection.request("GET", "/")
    if (status := connection.getresponse().status) != 200:
        sys.exit(f"status {status}")
    connection.close()
    count += 1
print(count, elapsed)
