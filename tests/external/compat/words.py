"""The fixed text of docs/results/compatibility.md."""

HEAD = """
## Programs

`make compat` installs these programs from Debian, PyPI, npm and conda-forge, runs them, and writes this section.
{origin}

Each case runs in four ways:

- **native**: without AppSwitch. Every name has a network namespace and an address on a bridge, as a container would.
- **one host**: under AppSwitch with its defaults. The table shows the transports that the traced connections used.
- **one host, tcp**: with `--transport tcp`, which does not apply to UDP (`-`).
- **two hosts**: servers and clients under two switches of a cluster (network namespaces on a bridge).

The switch runs as root, and so do the programs, unless they refuse to. A case passes if all of this holds:

- The client receives 1 MiB or more with the right digest: once, then over 100 connections in sequence, then over 10 at
  once, unless the case's name says otherwise. UDP clients use as many sockets and never retry, so no datagram may be
  lost.
- No process is left over, and no log has a traceback.
- After `SIGTERM`, the server exits with the same code as natively, and not noticeably later. The last column has the
  codes and times, in the order of the four ways if they differ.
"""

CANNOT = """
### What cannot work

Each of these fails at once, with the error that programs get on a host without the feature. Broadcast and
`ping` do work in [containers](../reference/container-networks.md#udp-multicast-and-ping). Multicast works
[within one program](../reference/differences.md#multicast).

ROWS

Clients in the kernel (NFS, CIFS, iSCSI, NBD) are not supported, because no system call of a program makes their
connections. An ordinary user's mount fails with `EPERM`. Root's mount has not been tested.
"""
