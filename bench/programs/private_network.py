"""Times the Python API with COUNT programs, and prints the milliseconds as JSON: private_network.py COUNT."""

import json
import sys
import time

from appswitch.testing import Network


def main(count: int) -> None:
    times = [time.perf_counter()]
    with Network() as network:
        times.append(time.perf_counter())
        for number in range(count):
            network.start(["busybox", "httpd", "-f", "-p", "80"], name=f"web{number}", ready=80)
        times.append(time.perf_counter())
        network.run(["true"], check=True)
        times.append(time.perf_counter())
    times.append(time.perf_counter())
    opening, starting, running, closing = (1000 * (times[step + 1] - times[step]) for step in range(4))
    print(json.dumps({"open": opening, "start": starting / count, "run": running, "close": closing}))


if __name__ == "__main__":
    main(int(sys.argv[1]))
