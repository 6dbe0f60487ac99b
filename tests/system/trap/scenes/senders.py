"""What a connection says of who sends."""

import ctypes

from scene import main, pair, raw, scene


@scene
def sender_has_no_address() -> object:
    """recvfrom(2) leaves the address alone, and does not mind a wrong pointer."""
    found = []
    for one, other in (ends := pair(), reversed(ends)):
        address, length = ctypes.create_string_buffer(b"?" * 32), ctypes.c_uint32(32)
        other.sendall(b"xy")
        for place in (address, ctypes.c_void_p(-1)):
            data = ctypes.create_string_buffer(1)
            found.append((raw("recvfrom", one.fileno(), data, 1, 0, place, ctypes.byref(length)), length.value))
            length.value = 32
        found.append(address.value.decode())
    return found


if __name__ == "__main__":
    main()
