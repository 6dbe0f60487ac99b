"""`doctor` mentions a wireguard-go without segmentation offload. WIREGUARD_GO_DIR chooses another wireguard-go."""

import fcntl
import json
import os
import shutil
import struct
from pathlib import Path

import pytest

from appswitch.linux.network import wireguard
from support.switch import PATH
from system.secure import using
from system.secure.tunnels import IN_KERNEL

pytestmark = pytest.mark.slow

TUNSETIFF = 0x400454CA
IFF_TUN = 0x1
IFF_VNET_HDR = 0x4000


def test_only_a_served_tun_device_without_the_virtio_header_lacks_offload(hosts):
    [host] = hosts(1)
    for words in ("tuntap add dev probe mode tun", "address add 192.168.50.1/24 dev probe", "link set probe up"):
        host.namespace.ip(words)

    def while_served(flags, network="192.168.50.0/24"):
        with open("/dev/net/tun", "rb", buffering=0) as tun:
            fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH22x", b"probe", flags))
            return wireguard.lacks_offload(network)

    assert not host.namespace.call(lambda: wireguard.lacks_offload("192.168.50.0/24"))
    assert host.namespace.call(lambda: while_served(IFF_TUN))
    assert not host.namespace.call(lambda: while_served(IFF_TUN | IFF_VNET_HDR))
    assert not host.namespace.call(lambda: while_served(IFF_TUN, host.address)), "another device has that address"


def test_doctor_mentions_only_an_old_wireguard_go(hosts):
    using.need_wireguard()
    [host] = hosts(1)
    path = ":".join(filter(None, (os.environ.get("WIREGUARD_GO_DIR"), PATH)))
    is_old = not IN_KERNEL and b"tcpGRO" not in Path(shutil.which("wireguard-go", path=path)).read_bytes()
    host.up("--node-interface", "eth0", "--secure", *using.LEAN, env={"PATH": path})
    findings = json.loads(host.control("doctor", "-o", "json").stdout)
    notes = [
        each["text"].partition(":")[0] for each in findings if (each["check"], each["state"]) == ("tunnel", "note")
    ]
    assert notes == (["the tunnel's wireguard-go is old"] if is_old else [])
