"""Multicast works among the processes of one program, and reaches no other. The kernel generator has none."""

import pytest

from system.generators.under import KERNEL
from system.service.acting import source

pytestmark = pytest.mark.extended

GROUPS = ("224.0.0.251", "ff02::fb", "ff05::1234")


def test_multicast_stays_within_its_program(actor, each_generator):
    sender, twin, other = programs = actor("group"), actor("group"), actor("other", ip="fd00::77")
    for program in programs:
        program(source("multicast"))
    if each_generator == KERNEL:
        assert sender.errno("join('224.0.0.251')") == "ENODEV"
        assert {sender.errno(f"announce({group!r}, b'x')") for group in GROUPS} == {"ENETUNREACH"}
        return
    assert sender("has_multicast_flag()")
    for group in GROUPS:
        for program in programs:
            program(f"member = join({group!r})")
        sender(f"announce_from_child({group!r}, b'first')")
        assert sender("member.recv(9).decode()") == "first"
        sender("gethostbyname('group')")  # the relay has now read what the sender's device had before this query
        for program in (twin, other, sender):
            program(f"announce({group!r}, b'own')")
            assert program("member.recv(9).decode()") == "own"
            program("member.close()")
