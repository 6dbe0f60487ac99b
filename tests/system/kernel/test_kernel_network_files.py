"""What /proc/net, /sys/class/net and ss(8) show to a program of the kernel generator."""

import os
import signal
import socket
from contextlib import closing

import pytest

from support.hosts import Hosts
from support.program import wait_until
from system.kernel.using import need_hooks

pytestmark = pytest.mark.slow

#: `listed` reads a socket's line as tools do, and `expected` asks the socket itself.
_READER = """
def rows():
    return [line.split() for name in ("tcp", "tcp6") for line in open(f"/proc/net/{name}").readlines()[1:]]

def endpoint(text):
    address, port = text.split(":")
    packed = b"".join(struct.pack("=I", int(address[at : at + 8], 16)) for at in range(0, len(address), 8))
    return [inet_ntop(AF_INET if len(packed) == 4 else AF_INET6, packed), int(port, 16)]

def listed(sock):
    inode = str(os.fstat(sock.fileno()).st_ino)
    return [[endpoint(row[1]), endpoint(row[2]), row[3], int(row[7])] for row in rows() if row[9] == inode]

def expected(sock):
    return [[*story(sock), "01", os.getuid()]]
"""


@pytest.fixture(scope="module")
def host(appswitch_command):
    need_hooks()
    with closing(Hosts(1, appswitch_command)) as lab:
        lab[0].up("--workers", "1")
        yield lab[0]


@pytest.mark.extended
@pytest.mark.parametrize("options", [[], ["--user", "64123:64123"]], ids=["root", "user"])
def test_only_the_programs_own_interfaces_are_listed(host, kernel_on, options):
    program = kernel_on(host, options=options)
    own = program("sorted(name for _, name in if_nameindex())")
    for directory in ("/proc/net", "/proc/self/net"):
        assert program(f"sorted(line.split(':')[0].strip() for line in open('{directory}/dev') if ':' in line)") == own
        assert program(f"sorted({{line.split()[-1] for line in open('{directory}/if_inet6')}})") == own
    assert program("sorted(os.listdir('/sys/class/net'))") == own
    assert program("int(open('/sys/class/net/as0/ifindex').read()) == if_nametoindex('as0')")
    assert "eth0" not in program("subprocess.check_output(['cat', '/proc/net/route'], text=True)")
    assert program("(sock := udp(0x1234)) and ':1234 ' in open('/proc/net/udp').read()")


def test_a_sandbox_can_still_mount_its_own_proc_and_sys(host, kernel_on):
    program = kernel_on(host, options=["--user", "64123:64123"])
    assert program("subprocess.call(['unshare', '-Urpf', '--mount-proc', 'true'])") == 0
    assert program("subprocess.call(['unshare', '-Urnm', 'mount', '-t', 'sysfs', 'sys', '/sys'])") == 0
    assert program("[line for line in open('/proc/mounts') if '/sys/fs/cgroup' in line.replace(' /sys', '')]") == []


@pytest.mark.extended
def test_connections_are_listed_with_their_virtual_addresses(host, kernel_on):
    program, other = kernel_on(host, "me", options=["--user", "64123:64123"]), kernel_on(host)
    program(_READER)
    other("own = listen(82)")
    with host.namespace.call(lambda: socket.create_server(("127.0.0.1", 0))):
        assert program("rows()") == [], "neither the host's sockets nor another program's"
    program("four, six = listen(80), listen(81, '::')")
    assert program("listed(four)") == [[["0.0.0.0", 80], ["0.0.0.0", 0], "0A", 64123]]
    for address, port, listener in (("::1", 81, "six"), ("me", 81, "six"), ("127.0.0.1", 80, "four")):
        program(f"sock = call({address!r}, {port}); taken, _ = take({listener})")
        for end in ("sock", "taken"):
            assert program(f"listed({end})") == program(f"expected({end})")
    connections = program("subprocess.check_output(['ss', '-Htn', 'state', 'established'], text=True)").splitlines()
    client = f"127.0.0.1:{program('sock.getsockname()[1]')}"
    assert sorted(line.split()[2:] for line in connections) == sorted(
        [[client, "127.0.0.1:80"], ["127.0.0.1:80", client]]
    )

    os.kill(before := host.role("worker-0"), signal.SIGKILL)
    wait_until(lambda: host.role("worker-0") not in (0, before), lambda: "a successor")
    program("six.close(); many = listen(83, backlog=300); socks = [call('127.0.0.1', 83, AF_INET) for _ in range(200)]")
    assert program("sum(endpoint(row[2])[1] == 83 for row in rows())") == 200
    assert program("[row for row in rows() if row[3] == '0A' and endpoint(row[1])[1] == 81]") == []
