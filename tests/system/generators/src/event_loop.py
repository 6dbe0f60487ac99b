"""Handles SIGCHLD with SA_RESTART once its event loop runs, and then only ever waits with a timeout."""

import asyncio
import signal


async def main():
    await asyncio.sleep(0.2)  # the switch has finished with the trapped calls of the start
    asyncio.get_running_loop().add_signal_handler(signal.SIGCHLD, lambda: None)
    while True:
        await asyncio.sleep(1)


asyncio.run(main())
