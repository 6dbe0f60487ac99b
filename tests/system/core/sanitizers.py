"""Copies of AppSwitch whose core is built with AddressSanitizer and UndefinedBehaviorSanitizer."""

import shutil
import subprocess
import zlib
from pathlib import Path

import build_core

import appswitch
from support import builds

_FLAGS = ("-O0", "-fno-lto", "-fsanitize=address,undefined", "-fno-sanitize-recover=all")


def install(place: Path, sources=build_core.SOURCES) -> dict[str, str]:
    """Put one there. Returns the environment in which Python uses it, and ends at the first finding."""
    ignored = shutil.ignore_patterns("*.pyc.*", "_core*.so")
    shutil.copytree(Path(appswitch.__file__).parent, place / "appswitch", ignore=ignored)
    # FLAGS has a checksum of the headers too.
    inputs = [build_core.COMPILER, build_core.FLAGS, _FLAGS, [*map(Path.read_bytes, sources)]]
    key = f"sanitized-{zlib.crc32(repr(inputs).encode())}"
    built = builds.cached(key, lambda folder: build_core.build(folder / build_core.FILE_NAME, sources, _FLAGS))
    shutil.copy(built / build_core.FILE_NAME, place / "appswitch" / "trap")
    library = subprocess.check_output([*build_core.COMPILER, "-print-file-name=libasan.so"], text=True).strip()
    return {
        "PYTHONPATH": str(place),
        "PYTHONMALLOC": "malloc",  # so that the use of an object that was freed is found, too
        "LD_PRELOAD": library,
        "ASAN_OPTIONS": "detect_leaks=0",  # Python keeps much until its end
        "APPSWITCH_WITHOUT": "",
    }


def up(switch, appswitch_command, env, workers):
    """Start the switch in the environment that `install` has returned."""
    owner = switch.mode.switch_owner
    words = [str(appswitch_command(owner)), "up", *switch.mode.up_options, "--workers", workers]
    command = switch.start(words, "up", owner, env)
    assert command.wait() == 0, command
    assert any("sanitized/appswitch/trap/_core" in Path(f"/proc/{pid}/maps").read_text() for pid in switch.processes())


def assert_unharmed(switch):
    status = switch.ask("status")
    assert (status["restarts"], status["counters"]["faults"]) == (0, 0), switch.describe()
