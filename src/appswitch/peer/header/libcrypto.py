"""Finds SHA-256 in the OpenSSL library that hashlib has loaded, so that the compiled core can call it directly.

For one datagram, hashlib's objects cost about as much as the hash. The core uses them if this finds nothing.
"""

import ctypes
import functools
import hashlib
import importlib
import struct

from appswitch.linux import features

#: Room for a SHA256_CTX, which has 112 bytes and no pointers.
_CONTEXT_SIZE = 128


def hmac_state(inner_block: bytes, outer_block: bytes) -> bytes:
    """Return the core's `struct hmac_state` for an HMAC with these first blocks, or b"" without the library."""
    if features.left_out(features.LIBCRYPTO) or (library := _load()) is None:
        return b""
    functions = (ctypes.cast(each, ctypes.c_void_p).value for each in (library.SHA256_Update, library.SHA256_Final))
    return struct.pack("PP", *functions) + _context(library, inner_block) + _context(library, outer_block)


@functools.cache
def _load() -> ctypes.CDLL | None:
    """Return the library, if it has the functions and a copy of their context gives hashlib's result."""
    digest = ctypes.create_string_buffer(hashlib.sha256().digest_size)
    try:
        library = ctypes.CDLL(getattr(importlib.import_module("_hashlib"), "__file__", None))
        library.SHA256_Final(digest, ctypes.create_string_buffer(_context(library, b"test")))
    except ImportError, OSError, AttributeError:  # for example, OpenSSL is linked statically
        return None
    return library if digest.raw == hashlib.sha256(b"test").digest() else None


def _context(library: ctypes.CDLL, data: bytes) -> bytes:
    context = ctypes.create_string_buffer(_CONTEXT_SIZE)
    library.SHA256_Init(context)
    library.SHA256_Update(context, data, ctypes.c_size_t(len(data)))
    return context.raw
