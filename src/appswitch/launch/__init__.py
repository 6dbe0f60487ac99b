"""Prepares the process of `appswitch run` before it executes the user's program.

`namespace_setup` creates the network namespace, `host_files` overrides /etc/hosts and /etc/resolv.conf, `root_files`
copies files whose owner is checked, and `filter` builds the seccomp filter that traps network calls. `confine` applies
them all. Every program start waits for these imports, so they use only the standard library. Modules with a NamedTuple
also avoid postponed annotations, which NamedTuple would compile one by one.

For an allow list, `allow_list_file` reads each `@FILE`, and `model/options/allow_list.py` normalizes the list into one
string, which is among the program's options. `model/domains.py` has the names and patterns that it shares with
policies. `denial_reporter` prints what the list denies.

For a container, `engine_devices` imitates the devices that its engine has assigned.

Except under the kernel generator, a program gets sockets of the host's network only for published ports, and for TCP
connections to other hosts, to the outside, to servers with the kernel generator and to host ports. These measures keep
a hostile program from getting past the switch:

- The switch reads a call's address and descriptor only once, and Landlock denies any TCP connect() that the program
  makes itself. Changing either while the switch checks the call therefore achieves nothing.
- The switch never connects, binds or listens on a socket of the host again, so a program cannot reuse one for another
  destination.
- The seccomp filter allows only TCP, Unix, netlink and `AF_ALG` sockets, IP datagram sockets such as UDP, and raw ICMP
  for root and in containers. It refuses TCP Fast Open, setns() and 32-bit socket calls.
- The filter refuses io_uring. With `--io-uring`, the switch creates each ring, and the kernel denies it the operations
  that create, bind, connect, accept or send. A program that has inherited another ring is refused.
- UDP, UDP-Lite, ping, multicast and abstract Unix sockets stay in the program's namespace, unless the policy lets the
  switch forward them.
- Interface ioctls and firewall options are refused, or answered from the program's own namespace.
- Landlock and the user namespace prevent it from tracing another process.
- The filter refuses a program's own seccomp listener, and its own tracer under the ptrace generator. The program is
  killed if its tracer ends.
- On Linux 6.16 or later, the switch turns off the passing of descriptors for the Unix sockets that stand in for TCP.
- The kernel and the switch refuse a second identity, and a forged connection to a listener.

A program never gets a UDP socket of the host, because the relay sends its datagrams for it. Between root's programs,
the kernel forwards some datagrams itself, but only between the devices, addresses and ports that the relay has allowed.
A datagram to loopback reaches only programs of the same virtual IP.
"""
