"""asyncio and the callbacks of an `EventLoop` wake each other, and no failure in either goes unnoticed."""

import asyncio
import subprocess
import sys

import pytest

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


@pytest.mark.parametrize("main", [wake_in_each_way, fail_in_task, fail_in_callback, fail_in_callback_of_asyncio])
def test_the_loop_ends_with_its_main_coroutine_or_a_failure(main):
    result = subprocess.run([sys.executable, __file__, main.__name__], capture_output=True, text=True, timeout=60)
    has_failed = main is not wake_in_each_way
    assert (result.returncode, "ValueError" in result.stderr) == (has_failed, has_failed), result.stderr


if __name__ == "__main__":  # a process has only one loop
    AsyncLoop().run(globals()[sys.argv[1]])
