"""Implements `--generator kernel` (docs/reference/generators.md): BPF hooks answer a program's connect() from maps.

`objects.py` finds the compiled programs of native/bpf/, `hooks.py` loads them, and `layout.py` has the maps' formats.
The process in `compiler/` keeps the maps current: `clients.py` and `routes.py` write each program's routes,
`directory.py` lists the listeners that the kernel can reach directly, and `probes.py` tests the paths to other hosts.
Such a listener has a gate, a BPF program that admits only known clients. Other connections are made by a worker
(`worker/`), and most take the fallback. `supervisor.py` attaches the hooks to programs, and runs the compiler.

The program stays in the host's network namespace for TCP, in a control group below the one that it started in. Its
other sockets are made in its private namespace. The compiler asks the same code as a worker what each program may
reach. A change of a service replaces single entries, and a change of policy or tags replaces a program's whole map in
one step. listen(), `tag` and `policy apply` return after that. No hook runs for a data packet.

Each listener is a real port of the host, whose gate answers other clients as a closed port would. A client on the same
host announces itself in a map. One on another host sends its address and a proof in TCP option 253 of its SYN, and each
host probes the others once a minute to learn whether that option arrives. The worker listens at each real port too, and
gets its clients after the program's listener has closed. Running programs keep their hooks across an upgrade.

Between hosts, a TCP option proves that a member sent the SYN; it has no room for tags. Its proof is SipHash-2-4 under a
key derived from the cluster's, over the listener, the client's virtual address and port, the sequence number, and the
server's clock to within 3 s. The gate refuses a repetition of any of the last 262,144 proofs.

A program can notice these differences, besides those in the manual:

- A non-blocking `connect()` that is refused or denied fails immediately.
- If programs on other hosts have the destination's name too, a connection to a closed port above 32768 is reset,
  instead of failing with `ECONNREFUSED`.
- `socket()` is trapped for all kinds of sockets except TCP.
- TCP Fast Open is ignored.
- After a `bind()` to the program's hostname, UDP sockets and TCP connections report the virtual IP. Listeners report
  the hostname's address.
- A server may see two connections from one address and port, if they come from two programs of one name.
- IPv6 link-local destinations are unreachable, except the program's own `fe80::1`.
- `/proc/net` and `/sys/class/net` show the program's own interfaces and sockets, even after `unshare -n`. The TCP
  tables there lack timers and `TIME_WAIT` sockets, and they are empty if the kernel lacks fanotify's permission events.
- `ss` shows the program's TCP connections, because `run` sets the variable `PROC_NET_TCP` for it. Other tools that use
  sock_diag find none.
- A connect to a failed instance on another host fails within 2.5 seconds if the service has other instances. Clients
  then skip the failed instance for 10 seconds.
- A client need not wait for gossip to announce a new port below 32768 if the server has its name and generator.
- Its connections to an address from `instances.NAME` take the fallback if that instance has no hostname.
- The program shares the host's network sysctls and ephemeral ports. `/proc/self/net` is the host's too, except in the
  program's first process.
- `appswitch flows` shows no set-up times.
"""
