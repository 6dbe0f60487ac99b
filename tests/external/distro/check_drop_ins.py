"""The packages' drop-ins move Debian's Redis and BIND under AppSwitch, as docs/guides/systemd.md says."""

import re
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from external.distro import guide
from external.distro.machine import Machine

SECTION = "Move a packaged service"
REDIS_CLI = "REDISCLI_AUTH=secret appswitch run -- redis-cli -h redis"
DIG = "appswitch run -- dig @dns +short shop.test"
ZONE = "$TTL 60\n@ SOA @ root {number} 60 60 60 60\n@ NS @\n@ A 192.0.2.{number}\n"


@pytest.fixture(scope="module", autouse=True)
def _stop_the_switch(booted: Machine) -> Iterator[None]:
    """Each drop-in starts the switch's unit by itself."""
    yield
    booted("systemctl stop appswitch")


@contextmanager
def restored(machine: Machine, unit: str, settings: str) -> Iterator[None]:
    """Stop the unit at the end, remove its drop-in, and restore the folder of its settings."""
    machine(f"cp -a {settings} {settings}.saved")
    try:
        yield
    finally:
        machine(f"systemctl stop {unit}; rm -rf /etc/systemd/system/{unit}.service.d; systemctl daemon-reload")
        machine(f"rm -r {settings}; mv {settings}.saved {settings}")


@pytest.fixture(scope="module")
def redis(booted: Machine) -> Iterator[None]:
    with restored(booted, "redis-server", "/etc/redis"):
        booted("printf '%s\\n' 'bind * -::*' 'requirepass secret' >>/etc/redis/redis.conf")
        booted(guide.blocks(SECTION)[0])
        yield
    booted("rm -f /var/lib/redis/dump.rdb")


@pytest.fixture
def bind(booted: Machine) -> Iterator[None]:
    with restored(booted, "named", "/etc/bind"):
        booted.write("/etc/bind/named.conf.local", 'zone "shop.test" { type primary; file "/etc/bind/db.shop"; };\n')
        booted.write("/etc/bind/db.shop", ZONE.format(number=10))
        booted(guide.blocks(SECTION)[0].replace("redis-server", "named").replace("redis.conf", "named.conf"))
        yield


def properties(machine: Machine, unit: str) -> dict[str, str]:
    return dict(line.split("=", 1) for line in machine(f"systemctl show {unit}").splitlines())


def stop_cleanly(machine: Machine, unit: str, name: str) -> None:
    machine(f"systemctl stop {unit}")
    stopped = properties(machine, unit)
    assert (stopped["ActiveState"], stopped["Result"]) == ("inactive", "success")
    machine.until(f"appswitch services | grep -c '^{name} '", "0")


def test_redis_serves_by_name_and_saves_its_data_when_it_stops(machine: Machine, redis: None) -> None:
    """Debian's unit for Redis has no reload."""
    assert machine(f"{REDIS_CLI} set colour blue") == "OK"
    assert "Connection refused" in machine("redis-cli ping", 1)
    stop_cleanly(machine, "redis-server", "redis")
    assert machine(f"systemctl start redis-server; {REDIS_CLI} get colour") == "blue"


def test_redis_keeps_its_hardening(machine: Machine, redis: None) -> None:
    unit = properties(machine, "redis-server")
    assert set(unit["RestrictNamespaces"].split()) == {"net", "mnt"}
    allowed_calls = set(unit["SystemCallFilter"].split())
    assert "mount" in allowed_calls
    assert not allowed_calls & {"bpf", "chroot", "ptrace", "setrlimit"}

    pid = unit["MainPID"]
    assert machine(f"ps -o user=,supgrp= {pid}").split() == ["redis", "redis"]
    status = dict(re.findall(r"(\w+):\t(.*)", machine(f"cat /proc/{pid}/status")))
    assert int(status["CapPrm"], 16) == int(status["CapBnd"], 16) == 0
    assert status["NoNewPrivs"] == "1"
    assert int(status["Seccomp_filters"]) > 1, "systemd's filters apply beside AppSwitch's"
    assert "Permission denied" in machine(f"nsenter --mount --target {pid} /bin/sh -c true", 126)
    for file in ("/etc/fstab", "/proc/sys/kernel/panic"):
        assert "Read-only file system" in machine(f": >>/proc/{pid}/root{file}", 1)


def test_bind_serves_by_name_reloads_and_stops(machine: Machine, bind: None) -> None:
    assert machine("cat /proc/$(systemctl show -P MainPID named)/attr/current") == "named (enforce)"
    assert machine(DIG) == machine(f"{DIG} +tcp") == "192.0.2.10"
    assert "server is up and running" in machine(guide.blocks(SECTION)[1])
    assert "connection refused" in machine("rndc status", 1)

    machine.write("/etc/bind/db.shop", ZONE.format(number=11))
    machine("systemctl reload named")
    machine.until(DIG, "192.0.2.11")
    stop_cleanly(machine, "named", "dns")
