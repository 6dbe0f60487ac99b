"""Runs the coroutine that its argument names. A process has only one loop, so each test starts this program."""

import asyncio
import sys

from appswitch.linux.events.async_loop import AsyncLoop


async def wake_in_each_way(loop):
    running = asyncio.get_running_loop()
    by_callback, by_timer = asyncio.Event(), asyncio.Event()
    loop.call_later(0.001, by_callback.set)
    await by_callback.wait()
    loop.call_later(0.001, lambda: running.call_later(0.001, by_timer.set))
    await by_timer.wait()
    await asyncio.to_thread(int)


async def fail_in_task(loop):
    loop.start(asyncio.to_thread(int, "mistake"))
    await asyncio.Event().wait()


async def fail_in_callback(loop):
    loop.call_later(0, lambda: int("mistake"))
    await asyncio.Event().wait()


async def fail_in_callback_of_asyncio(_loop):
    asyncio.get_running_loop().call_soon(int, "mistake")
    await asyncio.Event().wait()


AsyncLoop().run(globals()[sys.argv[1]])
