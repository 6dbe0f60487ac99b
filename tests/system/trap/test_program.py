"""What a worker takes from a caller counts only while the call is being made."""

import ctypes
import os
import re
import threading
from collections import OrderedDict
from pathlib import Path

import pytest

from appswitch import trap
from appswitch.linux.syscalls.seccomp import Call
from appswitch.trap.generators.seccomp import SeccompGenerator
from appswitch.trap.program import TrappedProgram


def test_nothing_is_read_from_a_caller_after_its_call_has_ended() -> None:
    """Its thread may have another's id by then, or use that memory for something else."""
    program = TrappedProgram.__new__(TrappedProgram)
    program.generator = SeccompGenerator(os.open(os.devnull, os.O_RDONLY))
    program.generator.close()  # nobody waits for an answer there
    program._pidfds = OrderedDict()
    over = Call(1, threading.get_native_id(), 0, 0, 0, 0, 0, 0, 0, 0, 0, 0)
    before = os.listdir("/proc/self/fd")
    with open("/dev/null", "rb") as file, pytest.raises(ProcessLookupError):
        program.copy(over, file.fileno())
    memory = ctypes.create_string_buffer(b"text")
    with pytest.raises(FileNotFoundError):
        program.read(over, ctypes.addressof(memory), 4)
    assert os.listdir("/proc/self/fd") == before


def test_only_the_generator_uses_seccomp() -> None:
    root = Path(trap.__file__).parent
    direct = re.compile(r"seccomp\.[a-z_]+\(|procmem\.write\(|linux\.seccomp import (?!Call$)", re.MULTILINE)
    users = {path for path in root.rglob("*.py") if direct.search(path.read_text())}
    assert users == {root / "generators/seccomp.py", root / "generators/call_records.py"}
