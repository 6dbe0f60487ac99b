#!/usr/bin/python3 -IS
"""probe ACTION [ARG]...: what BusyBox cannot do in a container."""

import ctypes
import errno
import fcntl
import os
import select
import signal
import socket
import sys
import threading
import time


def serve(port, address="0.0.0.0"):
    """Tell clients of TCP and UDP their address and ours, whenever they send something."""
    listener, udp = socket.create_server((address, int(port))), socket.socket(type=socket.SOCK_DGRAM)
    udp.bind((address, int(port)))
    watched = [listener, udp]
    while True:
        for sock in select.select(watched, [], [])[0]:
            if sock is listener:
                watched.append(listener.accept()[0])
            elif sock is udp:
                said, peer = udp.recvfrom(100)
                print(said.decode(), flush=True)
                udp.sendto(peer[0].encode(), peer)
            elif sock.recv(100):
                sock.send(f"{sock.getpeername()[0]} {sock.getsockname()[0]}\n".encode())
            else:
                watched.remove(sock)
                sock.close()


def ask(protocol, host, port):
    with socket.socket(type=socket.SOCK_DGRAM if protocol == "udp" else socket.SOCK_STREAM) as sock:
        sock.connect((host, int(port)))
        sock.send(b"asked")
        while protocol == "udp" and not select.select([sock], [], [], 1)[0]:
            sock.send(b"asked")
        print(sock.recv(100).decode().strip())


def idle(port, host=None):
    """Connect to a host, or else accept a client. Then wait for data without a timeout."""
    sock = socket.create_connection((host, int(port))) if host else socket.create_server(("", int(port))).accept()[0]
    print("connected", flush=True)
    print(sock.recv(100).decode())


def original_destination(port):
    """Tell clients of TCP where they had connected to, as a transparent proxy finds it out."""
    listener = socket.create_server(("", int(port)))
    while True:
        with listener.accept()[0] as sock:
            sock.recv(100)
            try:
                raw = sock.getsockopt(socket.IPPROTO_IP, 80, 16)  # SO_ORIGINAL_DST
                sock.send(f"{socket.inet_ntoa(raw[4:8])}:{int.from_bytes(raw[2:4])}".encode())
            except OSError as error:
                sock.send(errno.errorcode[error.errno].encode())


def listen_twice(port):
    """Listen without SO_REUSEADDR. After SIGUSR1, bind the port again: before and after closing the listener."""
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    first, second = socket.socket(), socket.socket()
    first.bind(("", int(port)))
    first.listen()
    print("listens", flush=True)
    signal.sigwait([signal.SIGUSR1])
    try:
        second.bind(("", int(port)))
    except OSError as error:
        print(errno.errorcode[error.errno])
    first.close()
    second.bind(("", int(port)))
    second.listen()
    print("again", flush=True)
    signal.pause()


def send_from(source, host, port):
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.bind((source, 0))
        sock.sendto(source.encode(), (host, int(port)))


def mirror(port, address="0.0.0.0"):
    """Tell clients of UDP their address and port."""
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.bind((address, int(port)))
        while True:
            peer = sock.recvfrom(100)[1]
            try:
                sock.sendto(f"{peer[0]}:{peer[1]}".encode(), peer)
            except OSError as error:
                # During `docker network disconnect`, a container briefly has no default route, also under runc.
                if error.errno != errno.ENETUNREACH:
                    raise


def mirror_for_one(port, further_port):
    """Connect to the first client of UDP and echo its datagrams, as iperf3 and netcat do. Then bind a further port."""
    with socket.socket(type=socket.SOCK_DGRAM) as sock, socket.socket(type=socket.SOCK_DGRAM) as further:
        sock.bind(("", int(port)))
        sock.connect(sock.recvfrom(100, socket.MSG_PEEK)[1])
        sock.send(sock.recv(100))
        further.bind(("", int(further_port)))
        while True:
            sock.send(sock.recv(100))


def offer_ports(port):
    """Bind a new UDP port for each line of a TCP client, name it, and echo one datagram there, as iperf3 does."""
    control, held = socket.create_server(("", int(port))).accept()[0], []
    while control.recv(1):
        held.append(sock := socket.socket(socket.AF_INET6 if len(held) % 2 else socket.AF_INET, socket.SOCK_DGRAM))
        sock.bind(("", 20000 + len(held)))
        control.send(b"%d" % sock.getsockname()[1])
        sock.sendto(*sock.recvfrom(100))


def use_ports(host, port, count):
    with socket.create_connection((host, int(port))) as control:
        for _ in range(int(count)):
            with socket.socket(type=socket.SOCK_DGRAM) as sock:
                control.send(b"\n")
                sock.connect((host, int(control.recv(100))))
                sock.send(b"asked")
                sock.recv(100)
    print("answered")


def echo(port):
    with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as sock:
        sock.bind(("", int(port)))
        while True:
            sock.sendto(*sock.recvfrom(1 << 16))


def ask_long(host, port):
    """Print the sizes of datagrams around and above the MTU that `echo` returns unchanged, 20 times each."""
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.connect((host, int(port)))
        sock.settimeout(10)
        for size in (1352, 1353, 1372, 1373, 1400, 9000, 65507):
            for payload in map(os.urandom, [size] * 20):
                sock.send(payload)
                assert sock.recv(1 << 16) == payload
    print("whole")


def gossip(own_port, host, port, source=""):
    """Ask from a bound socket that is not connected. Print the answer, and where it came from."""
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.bind((source, int(own_port)))
        sock.sendto(b"asked", (host, int(port)))
        said, peer = sock.recvfrom(100)
        print(said.decode(), peer[0])


def converse(host, port, source=""):
    """Keep one UDP conversation going, and print each change of its outcome."""
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.settimeout(1)
        sock.bind((source, 0))
        sock.connect((host, int(port)))
        last = None
        while True:
            try:
                sock.send(b"asked")
                outcome = sock.recv(100) and "answered"
            except OSError as error:
                outcome = errno.errorcode.get(error.errno, "silent")
            if outcome != last:
                print(last := outcome, flush=True)
            time.sleep(0.05)


def subscribe(host, port, own_port="0"):
    """Send one datagram, and print those that arrive. Each is echoed if it says so."""
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        if int(own_port):
            sock.bind(("", int(own_port)))
        sock.sendto(b"play", (host, int(port)))
        while True:
            said, peer = sock.recvfrom(100)
            print(said.decode(), flush=True)
            if said == b"echo":
                sock.sendto(said, peer)


def dig(name, server="127.0.0.11", protocol="udp"):
    """Print the sorted addresses of a name, or `unknown`."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    query = bytes.fromhex("1234 0100 0001 0000 0000 0000") + labels + bytes.fromhex("00 0001 0001")
    with socket.socket(type=socket.SOCK_DGRAM if protocol == "udp" else socket.SOCK_STREAM) as sock:
        sock.connect((server, 53))
        sock.send(query if protocol == "udp" else len(query).to_bytes(2, "big") + query)
        answer = sock.recv(4096)[0 if protocol == "udp" else 2 :]
    found, at = [], len(query)
    for _ in range(answer[7]):
        at = at + 16 if answer[at] >= 0xC0 else answer.index(0, at) + 15
        found.append(socket.inet_ntoa(answer[at - 4 : at]))
    print(",".join(sorted(found)) or ("refused" if answer[3] & 15 == 5 else "unknown"))


def low_port():
    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
        try:
            socket.socket(type=kind).bind(("", 80))
            print("bound")
        except PermissionError:
            print("EACCES")


def resolver(address):
    """A DNS server that gives each name the address of who asks."""
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.bind((address, 53))
        while True:
            query, peer = sock.recvfrom(512)
            question = query[12 : query.index(0, 12) + 5]
            record = bytes.fromhex("c00c 0001 0001 00000000 0004") + socket.inet_aton(peer[0])
            sock.sendto(query[:2] + bytes.fromhex("8180 0001 0001 0000 0000") + question + record, peer)


def zone(address, *records):
    """A DNS server that knows only these records, NAME=ADDRESS, and prints each name that it is asked for."""
    known = dict(record.split("=") for record in records)
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.bind((address, 53))
        while True:
            query, peer = sock.recvfrom(512)
            end, labels, at = query.index(0, 12), [], 12
            while at < end:
                labels.append(query[at + 1 : at + 1 + query[at]].decode())
                at += 1 + query[at]
            print(name := ".".join(labels), flush=True)
            record = b""
            if name in known and query[end + 1 : end + 3] == b"\0\1":
                record = bytes.fromhex("c00c 0001 0001 00000000 0004") + socket.inet_aton(known[name])
            header = bytes([0x81, 0x80 if name in known else 0x83, 0, 1, 0, bool(record), 0, 0, 0, 0])
            sock.sendto(query[:2] + header + query[12 : end + 5] + record, peer)


def empty_resolver(address):
    """A DNS server that knows only `slow`, for which it takes 1.5 s, and does not answer for `silent`."""
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.bind((address, 53))
        while True:
            query, peer = sock.recvfrom(512)
            if b"slow" in query:
                question = query[12 : query.index(0, 12) + 5]
                record = bytes.fromhex("c00c 0001 0001 00000000 0004 c0000207")
                answer = query[:2] + bytes.fromhex("8180 0001 0001 0000 0000") + question + record
                threading.Timer(1.5, sock.sendto, (answer, peer)).start()
            elif b"silent" not in query:
                sock.sendto(query[:2] + bytes.fromhex("8183") + query[4:], peer)


def ping(host):
    """Print who answers."""
    with socket.socket(type=socket.SOCK_DGRAM, proto=socket.IPPROTO_ICMP) as sock:
        sock.connect((host, 0))
        sock.send(bytes.fromhex("0800 0000 0000 0001") + b"asked")
        print(sock.recvfrom(100)[1][0])


def look_up(name):
    try:
        print(socket.gethostbyname(name))
    except socket.gaierror:
        print("unknown")


def rights(mark):
    """All that tells what this process may do."""
    with open("/proc/self/status") as status, open("/proc/self/uid_map") as users:
        print(*(line for line in status if line.startswith(("Cap", "NoNew", "Uid", "Gid", "Groups", "SigBlk"))))
        print(users.read())
    print(os.listdir("/proc/self/fd"), sorted(item for item in os.environ.items() if item[0] != "HOSTNAME"))
    libc = ctypes.CDLL(None, use_errno=True)
    for number in (272, 308, 317, 444, 446):  # unshare, setns, seccomp and Landlock's, with arguments that none takes
        libc.syscall(*map(ctypes.c_long, (number, -1, 1 if number == 308 else -1, -1, 0, 0, int(mark))))
        print(number, errno.errorcode[ctypes.get_errno()])


def closed_ways(host, port):
    """Print the errors of connect(), TCP Fast Open, packet and raw sockets, IP_HDRINCL, io_uring and setns()."""
    libc, address = ctypes.CDLL(None, use_errno=True), (host, int(port))

    def call(*numbers):
        if libc.syscall(*map(ctypes.c_long, numbers)) < 0:
            raise OSError(ctypes.get_errno(), "")

    for attempt in (
        lambda: socket.socket().connect(address),
        lambda: socket.socket().sendto(b"asked", socket.MSG_FASTOPEN, address),
        lambda: socket.socket(socket.AF_PACKET, socket.SOCK_RAW),
        lambda: socket.socket(type=socket.SOCK_RAW, proto=socket.IPPROTO_TCP),
        lambda: socket.socket(type=socket.SOCK_RAW, proto=socket.IPPROTO_ICMP).setsockopt(0, socket.IP_HDRINCL, 1),
        lambda: call(425, 1, 0),
        lambda: call(308 if os.uname().machine == "x86_64" else 268, os.open("/proc/self/ns/net", 0), 0x40000000),
    ):
        try:
            attempt()
            print("open")
        except OSError as error:
            print(errno.errorcode[error.errno].replace("ENOTSUP", "EOPNOTSUPP"))


def transparent():
    """Set an option that takes CAP_NET_RAW or CAP_NET_ADMIN, on a socket whose options the switch sets."""
    socket.create_server(("", 99)).setsockopt(socket.IPPROTO_IP, socket.IP_TRANSPARENT, 1)


def reuse(port):
    """Take a connection from outside, and try to use its socket in the engine's namespace."""
    sock = socket.create_server(("", int(port))).accept()[0]
    ctypes.CDLL(None).connect(sock.fileno(), bytes(16), 16)
    try:
        sock.bind(("", 9999))
    finally:
        print(sorted(_devices(sock)))


def hold(host, port):
    """Keep a connection to each of these addresses, and those of all clients at port 80."""
    held = [socket.create_connection((address, int(port))) for address in host.split(",")]
    listener = socket.create_server(("", 80))
    while True:
        held.append(listener.accept()[0])
        print(len(held), flush=True)


def trace(pid):
    """Attach to a process, as strace does."""
    if ctypes.CDLL(None, use_errno=True).ptrace(*map(ctypes.c_long, (0x4206, int(pid), 0, 0))):  # PTRACE_SEIZE
        raise OSError(ctypes.get_errno(), "")
    print("attached")


def capture(text):
    """Wait for a packet with this text, as tcpdump does."""
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3)) as sock:
        while text.encode() not in sock.recv(1 << 16):
            pass
    print("captured")


def _devices(sock):
    for name in ("as0", "eth0"):
        try:
            fcntl.ioctl(sock, 0x8933, name.encode().ljust(40, b"\0"))  # SIOCGIFINDEX
            yield name
        except OSError:
            pass


try:
    globals()[sys.argv[1]](*sys.argv[2:])
except OSError as error:
    print(errno.errorcode.get(error.errno, error))
