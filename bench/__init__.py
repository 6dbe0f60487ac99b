"""The measurements behind the pages of figures in docs/, AppSwitch beside the kernel's own network.

Each runs from the root of the sources; `--help` lists the options. A map:

    __main__    `make bench`: one host; a file a case: throughput, transactions, breakdown, web, stores, peers,
                startup, footprint, table (with rows, work on a switch's table in processes of its own)
    cluster     `make bench-cluster`: five hosts · detection: when they notice that one fails
    delay       its case over a link with delay, which is link.c
    secure      `make bench-secure`, its last part: a secure cluster beside WireGuard and stunnel
    health      how soon a failing instance is passed over; a service with a slow or hanging one
    approaches  `make bench-approaches`: one service with routes, ports, VXLAN, NAT, DNS, a proxy and AppSwitch
    kernel      `make bench-kernel`: new connections under the kernel generator, on the testbed of approaches
    udp         `make bench-udp`, with sockperf
    scale       `make sim`: simulated clusters; scale_scenes: what happens in them
    signing     `make sim-signing`, its last part: what signatures and the ledger cost 5,000 hosts
    page        the command line of the first three, and where figures and pages go
    report      the pages, a file each · charts, plot, scale_plot: their charts (all pure)
    stats       figures and their medians · record: a run as it is kept (pure)
    lab         what the cases share: settings, compiled helpers, alternating runs
    procs       child processes that never outlive the run, and commands with a time limit
    switch      one AppSwitch instance of the run's own, driven through its command line
    namespace   a network namespace of the run's own · bridge: several, joined by veth pairs and a bridge
    forwarders  HAProxy, pasta and slirp4netns between a client and a server
    cpu         idle cores, and the processor time of a process
    machine     the description of the machine and of the tools
    transact.c  client and server of the transactions · peer: the same in Python, where there is no C compiler
    udp.c       clients and servers of datagrams
    floor       the least that a trap handler in Python can cost, bare and careful
"""
