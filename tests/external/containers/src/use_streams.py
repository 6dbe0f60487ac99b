"""Uses the streams of Docker's API at DOCKER_HOST as a client would, in the running container named by the argument."""

import os
import pty
import subprocess
import sys

container = sys.argv[1]

# A terminal: each answer arrives before the next line is typed.
leader, follower = pty.openpty()
shell = subprocess.Popen(["docker", "exec", "-it", container, "sh"], stdin=follower, stdout=follower, stderr=follower)
seen = b""
while b"# " not in seen:
    seen += os.read(leader, 1024)
for number in (6, 7):
    os.write(leader, b"tty >/dev/null && echo $((%d * 7))\n" % number)
    while b"%d\r" % (number * 7) not in seen:
        seen += os.read(leader, 1024)
os.write(leader, b"exit 3\n")
print("terminal", shell.wait())

# A gibibyte in, whose end the container must notice, with its answer after that.
counter = subprocess.run(
    f"head -c 1073741824 /dev/zero | docker exec -i {container} wc -c", shell=True, stdout=subprocess.PIPE, text=True
)
print("upload", counter.stdout.strip())

# Events arrive while their request stays open.
events = ["docker", "events", "--since", "0", "--filter", f"container={container}", "--filter", "event=pause"]
with subprocess.Popen(
    [*events, "--format", "{{.Actor.Attributes.name}}"], stdout=subprocess.PIPE, text=True
) as watcher:
    subprocess.run(f"docker pause {container}; docker unpause {container}", shell=True, stdout=subprocess.DEVNULL)
    print("event", watcher.stdout.readline().strip())
    watcher.kill()
