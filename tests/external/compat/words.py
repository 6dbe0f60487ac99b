"""The fixed text of docs/results/compatibility.md."""

HEAD = """
## Programs

{origin}

Each program has one or more cases, such as a reload under load, which `tests/external/compat/programs` defines. A case
runs natively, and in three ways under root's switch: on one host, on one host with `--transport unix` (unless it uses
UDP or tests what only TCP does), and on two hosts of a cluster. A run passes if all of this holds:

- The client receives 1 MiB or more with the right digest: in most cases once, then over 100 connections in sequence,
  then over 10 at once. UDP clients never retry, so no datagram may be lost.
- No process is left over, and no log has a traceback.
- After `SIGTERM`, the server exits with the same code as natively, and not noticeably later.
"""

CANNOT = """
### What cannot work

The calls below fail at once, with the error that programs get on a host without the feature. Broadcast
does work in [containers](../reference/container-networks.md#udp-multicast-and-ping). Multicast works
[within one program](../reference/differences.md#multicast).

ROWS

Clients in the kernel (NFS, CIFS, iSCSI, NBD) are not supported, because no system call of a program makes their
connections. An ordinary user's mount fails with `EPERM`. Root's mount has not been tested.
"""
