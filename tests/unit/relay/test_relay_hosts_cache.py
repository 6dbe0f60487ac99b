"""How the relay counts a program's frequent names."""

import os
from contextlib import closing

import dnslib

from appswitch.linux.events.timers import Timers
from appswitch.relay.dns import hosts_cache
from support.manual_clock import ManualClock


def test_a_new_period_has_room_for_other_names(monkeypatch):
    monkeypatch.setattr(hosts_cache, "MAX_COUNTED", 1)
    web, db = (bytes(dnslib.DNSRecord.question(f"{name}.appswitch").pack()) for name in ("web", "db"))
    clock = ManualClock(Timers)
    with closing(hosts_cache.HostsCache(clock.timers, None, None, None, os.open(os.devnull, os.O_WRONLY))) as cache:
        assert cache.count(web)
        assert not cache.count(db)
        clock.advance(hosts_cache.PERIOD)
        assert cache.count(db)
