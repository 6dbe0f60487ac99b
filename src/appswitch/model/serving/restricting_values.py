"""Tells whether the value of a socket option restricts a TCP socket's peers, or admits everybody.

A value that the kernel would refuse restricts nothing. `socket_filter.py` judges filters.
"""

import sys
from socket import IPPROTO_IP, IPPROTO_IPV6

from appswitch.linux.sockets.sockopt import IP_MINTTL, IPV6_MINHOPCOUNT

#: The options that demand a packet's TTL or hop limit (RFC 5082).
HOP_LIMITS = frozenset({(IPPROTO_IP, IP_MINTTL), (IPPROTO_IPV6, IPV6_MINHOPCOUNT)})
#: No more of a value is needed.
MAX_SIZE = 256
#: Every packet that arrives has a TTL of at least 1.
_RESTRICTING_TTLS = range(2, 256)
#: The size of struct tcp_md5sig, and the position of its key's length. A length of 0 removes a key.
_MD5_SIZE, _MD5_KEY_LENGTH = 216, slice(130, 132)
#: The size of struct xfrm_userpolicy_info, which templates may follow, and the offset of its action.
_XFRM_SIZE, _XFRM_ACTION = 168, 161
#: The positions of the type and the direction in struct sadb_x_policy, and the types "none" and "bypass".
_IPSEC_TYPE, _IPSEC_DIRECTION, _WITHOUT_IPSEC = slice(4, 6), slice(6, 7), (1, 4)
#: The flag `ao_required` of struct tcp_ao_info_opt.
_AO_REQUIRED = 4


def restricts(option: str, value: bytes) -> bool:
    """Return whether setting the option of this name to a value would keep any peer out."""
    match option:
        case "IP_MINTTL" | "IPV6_MINHOPCOUNT":
            return _number(value[:4] if len(value) >= 4 else value[:1]) in _RESTRICTING_TTLS
        case "TCP_MD5SIG" | "TCP_MD5SIG_EXT":
            return len(value) >= _MD5_SIZE and any(value[_MD5_KEY_LENGTH])
        case "TCP_AO_INFO":
            return bool(_number(value[:4]) & _AO_REQUIRED)
        case "IP_XFRM_POLICY" | "IPV6_XFRM_POLICY":
            return len(value) > _XFRM_SIZE or (len(value) == _XFRM_SIZE and bool(value[_XFRM_ACTION]))
        case "IP_IPSEC_POLICY" | "IPV6_IPSEC_POLICY":
            return any(value[_IPSEC_DIRECTION]) and _number(value[_IPSEC_TYPE]) not in _WITHOUT_IPSEC
    return True


def _number(data: bytes) -> int:
    return int.from_bytes(data, sys.byteorder)
