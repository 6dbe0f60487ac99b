"""The table of a listener's socket options agrees with the kernel's headers, the filter and the manual."""

import re
import runpy
from pathlib import Path
from socket import IPPROTO_IP, IPPROTO_IPV6, IPPROTO_TCP, SOL_SOCKET

import pytest

from appswitch.launch.filter import SET_SOCKET
from appswitch.model.serving.listener_option_table import BY_KEY, ON_UNIX, OPTIONS, RESTRICTS, UNTRAPPED, keys_with

#: Each level's header, the prefixes of its options, and a pattern for the constants there that are only values.
HEADERS = {
    SOL_SOCKET: ("asm-generic/socket.h", "SO", "^$"),
    IPPROTO_IP: ("linux/in.h", "IP|MCAST", "PMTUDISC_|DEFAULT_|MCAST_(EX|IN)CLUDE"),
    IPPROTO_IPV6: ("linux/in6.h", "IPV6", "PMTUDISC_|_FL_|_TLV_|PRIORITY|PREFER_SRC_"),
    IPPROTO_TCP: ("linux/tcp.h", "TCP", "MSS_|REPAIR_O(N|FF)|MAXKEYLEN|_FLAG_|_KEYF_"),
}


@pytest.mark.parametrize("level", HEADERS)
def test_the_table_has_every_option_of_the_headers(level):
    header, prefixes, values = HEADERS[level]
    defined = re.findall(rf"^#define\s+((?:{prefixes})_\w+)\s+(\d+)\b", Path("/usr/include", header).read_text(), re.M)
    wanted = {(name.removesuffix("_OLD"), int(number)) for name, number in defined if not re.search(values, name)}
    assert len(wanted) > 30
    assert wanted - {(option.name, option.number) for option in OPTIONS[level]} == set()


def test_no_option_is_listed_twice():
    assert len(BY_KEY) == sum(map(len, OPTIONS.values()))


def test_the_filter_traps_what_the_table_needs():
    needed = {name for level, name in keys_with(ON_UNIX) | keys_with(RESTRICTS) if level == SOL_SOCKET}
    assert needed <= set(SET_SOCKET)
    assert not {name for _, name in keys_with(UNTRAPPED)} & set(SET_SOCKET)


def test_the_manual_is_up_to_date():
    tool = runpy.run_path(str(Path(__file__).parents[3] / "tools/listener_option_reference.py"))
    assert tool["PAGE"].read_text() == tool["render"](), "run `make generate`"
