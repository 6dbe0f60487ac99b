"""get_in_new_loops.py ADDRESS:PORT DESCRIPTORS SECONDS: calls asyncio.run() for each request.

It prints "requests seconds". One of its idle descriptors is closed before each request, as when a server's clients come
and go, so each new epoll gets another number.
"""

import asyncio
import os
import random
import sys
import time

address, _, port = sys.argv[1].partition(":")
idle = [os.open(os.devnull, os.O_RDONLY) for _ in range(int(sys.argv[2]))]
seconds = float(sys.argv[3])


async def get():
    reader, writer = await asyncio.open_connection(address, int(port))
    writer.write(b"GET / HTTP/1.0\r\n\r\n")
    if not (await reader.read()).startswith(b"HTTP/1.1 200"):
        sys.exit("the request failed")
    writer.close()


rng = random.Random(1)
started_at, count = time.monotonic(), 0
while (elapsed := time.monotonic() - started_at) < seconds:
    os.close(rng.choice(idle))
    asyncio.run(get())
    os.open(os.devnull, os.O_RDONLY)  # takes the same number again
    count += 1
print(count, elapsed)
