"""Who calls, at the head of what goes between hosts. Pure: bytes in, values out.

Workers use `connection`, which is built on `proxy2`. The relay uses `datagram`, and `parts` for long ones. `keys`
authenticates both, `window` refuses what was seen before, and `refused` has the reasons.
"""
