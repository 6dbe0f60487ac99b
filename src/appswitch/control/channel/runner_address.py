"""The abstract Unix addresses at which the runner of an application listens, and which its switch can derive.

An address depends only on the place of the run directory, so it still leads to the runner after `down --force` and
`up` have replaced that directory.
"""

import os
import zlib


def of(purpose: str, run_dir: str, uid: int, copy_digest: str) -> str:
    """Return the address of one socket of a user's copy. Raises OSError if the parent of `run_dir` is missing."""
    parent_path, name = os.path.split(os.path.realpath(run_dir))
    parent = os.stat(parent_path)
    place = f"{parent.st_dev}/{parent.st_ino}-{zlib.crc32(os.fsencode(name)):x}"
    return f"\0appswitch-{purpose}/{place}/{uid}/{copy_digest}"
