"""Event loops that connect twice to the name `absent`, and exit with 0 at SIGTERM. The argument chooses one."""

import asyncio
import signal
import socket
import sys

ADDRESS = socket.gethostbyname("absent"), 80


async def connect_until(is_stopped):
    print("connecting", flush=True)
    tasks = [asyncio.create_task(asyncio.open_connection(*ADDRESS)) for _ in range(2)]
    while not is_stopped():
        await asyncio.sleep(0.05)
    assert not any(task.done() and task.exception() for task in tasks)


async def restarting():
    """Use a handler with SA_RESTART, as Node does."""
    stopped = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopped.set)
    await connect_until(stopped.is_set)


async def interrupting():
    """Use a handler that makes the call fail with EINTR, as uvicorn does."""
    received = []
    signal.signal(signal.SIGTERM, lambda number, _: received.append(number))
    await connect_until(lambda: received)


async def blocking():
    """Block the signal and poll for it, as users of signalfd(2) do."""
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    await connect_until(signal.sigpending)


asyncio.run(globals()[sys.argv[1]]())
