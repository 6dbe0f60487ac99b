"""Large zeroed blocks, such as LMDB's, use no memory until they are written."""

import subprocess
import sys

_SCRIPT = """
import mmap
from appswitch.linux.host import allocator

def resident():
    return int(open("/proc/self/statm").read().split()[1]) * mmap.PAGESIZE

size = 8 << 20
bytes(2 * size)  # freeing this makes glibc raise its threshold
allocator.map_large_blocks()
bytes(size)
before = resident()
block = bytes(size)
print(resident() - before < size // 4)
"""


def test_a_large_zeroed_block_stays_out_of_memory():
    assert subprocess.check_output([sys.executable, "-c", _SCRIPT], text=True) == "True\n"
