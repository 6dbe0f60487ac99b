"""Stops in pdb when the file `gate` appears. Another thread writes a line while the debugger waits."""

import os
import threading
import time


def wait_for(path):
    while not os.path.exists(path):
        time.sleep(0.02)


def interrupt():
    wait_for("noise")
    print("a request")


threading.Thread(target=interrupt, daemon=True).start()
wait_for("gate")
answer = 41
breakpoint()
print("went on with", answer)
time.sleep(600)
