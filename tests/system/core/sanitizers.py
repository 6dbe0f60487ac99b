"""Copies of AppSwitch whose core is built with AddressSanitizer and UndefinedBehaviorSanitizer."""

import shutil
import subprocess
from pathlib import Path

import build_core

import appswitch

_FLAGS = ("-O0", "-fno-lto", "-fsanitize=address,undefined", "-fno-sanitize-recover=all")


def install(place: Path, sources=build_core.SOURCES) -> dict[str, str]:
    """Put one there. Returns the environment in which Python uses it, and ends at the first finding."""
    shutil.copytree(Path(appswitch.__file__).parent, place / "appswitch", ignore=shutil.ignore_patterns("*.pyc.*"))
    build_core.build(place / "appswitch" / "trap" / build_core.FILE_NAME, sources, _FLAGS)
    library = subprocess.check_output([*build_core.COMPILER, "-print-file-name=libasan.so"], text=True).strip()
    return {
        "PYTHONPATH": str(place),
        "PYTHONMALLOC": "malloc",  # so that the use of an object that was freed is found, too
        "LD_PRELOAD": library,
        "ASAN_OPTIONS": "detect_leaks=0",  # Python keeps much until its end
        "APPSWITCH_WITHOUT": "",
    }
