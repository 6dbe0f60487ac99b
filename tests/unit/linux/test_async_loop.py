"""asyncio and the callbacks of an `EventLoop` wake each other, and no failure in either goes unnoticed."""

import subprocess
import sys
from pathlib import Path

import pytest

PROGRAM = Path(__file__).with_name("src") / "async_loop_mains.py"


@pytest.mark.parametrize(
    "main", ["wake_in_each_way", "fail_in_task", "fail_in_callback", "fail_in_callback_of_asyncio"]
)
def test_the_loop_ends_with_its_main_coroutine_or_a_failure(main):
    result = subprocess.run([sys.executable, PROGRAM, main], capture_output=True, text=True, timeout=60)
    has_failed = main != "wake_in_each_way"
    assert (result.returncode, "ValueError" in result.stderr) == (has_failed, has_failed), result.stderr
