"""Reading MessagePack item by item gives the same with and without msgpack's compiled part."""

import os
import subprocess
import sys

import pytest

SCRIPT = """
import msgpack
from appswitch.util.text.packed import scalars
items = scalars(msgpack.packb([1, {"a": None}, "b"]), raw=False)
print(msgpack.Unpacker.__module__, items.read_array_header(), items.unpack(), items.read_map_header(), end=" ")
print(items.unpack(), items.unpack(), items.unpack(), items.tell())
for nested in ([[1]], [{1: 1}]):
    items = scalars(msgpack.packb(nested + [0]), raw=False)
    items.read_array_header()
    try:
        print(items.unpack())
    except ValueError:
        print("refused")
"""


@pytest.mark.parametrize(("pure", "module"), [("", "msgpack._cmsgpack"), ("1", "msgpack.fallback")])
def test_lists_are_read_by_their_headers_alone(pure: str, module: str) -> None:
    environment = {**os.environ, "MSGPACK_PUREPYTHON": pure}
    done = subprocess.run([sys.executable, "-c", SCRIPT], env=environment, capture_output=True, text=True, check=True)
    assert done.stdout.splitlines() == [f"{module} 3 1 1 a None b 8", "refused", "refused"]
