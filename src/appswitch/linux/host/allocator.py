"""Tunes the C library's memory allocator (mallopt(3))."""

from appswitch.linux.libc import libc

_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3
_LARGE_BLOCK = 1 << 20


def map_large_blocks() -> None:
    """Give each block of 1 MiB or more its own mapping, whose pages use no memory until they are written.

    glibc otherwise raises its threshold whenever such a block is freed, and calloc() then clears blocks in the heap.
    LMDB allocates 2 MiB in that way for each database that a process opens, and uses a few pages of it.
    """
    if hasattr(libc, "mallopt"):  # musl has none, and always maps large blocks
        libc.mallopt(_M_MMAP_THRESHOLD, _LARGE_BLOCK)
        libc.mallopt(_M_TRIM_THRESHOLD, 2 * _LARGE_BLOCK)  # the ratio that glibc itself keeps


def release_free_memory() -> None:
    """Return the heap's unused pages to the kernel (malloc_trim(3)). glibc itself returns only those at its end."""
    if hasattr(libc, "malloc_trim"):
        libc.malloc_trim(0)
