"""The benchmarks behind the figures in docs/. They compare AppSwitch with the kernel's own networking.

Run them from the repository root. A result is keyed by case (benchmark), cell (workload) and variant (network).

    all         `make bench-all`: everything that writes a page, in turn
    __main__    `make bench-host`, on one host. Its cases: transactions, web, stores, peers, startup, footprint,
                allow_list, table (whose reader and writer processes are in rows)
    workloads   `make bench-workloads`: gunicorn, PHP-FPM, Go, Node and others; lookup.c: its client of lookups
    containers  `make bench-containers`, beside Docker's bridge; kubernetes: `make bench-kubernetes`, beside kube-proxy
    cluster     `make bench-cluster`, on five hosts; detection: how soon they notice that a host has failed
    delay       the cluster's case over a link with latency, which link.c emulates
    secure      `make bench-secure`: a secure cluster compared with WireGuard and stunnel
    health      how soon a failing instance is skipped; the request rate with a slow or hanging instance
    approaches  `make bench-approaches`: one service with routes, ports, VXLAN, NAT, DNS, a proxy and AppSwitch
    kernel      `make bench-kernel`: new connections under the kernel generator, on the testbed of approaches
    udp         `make bench-udp`, with sockperf and the datagram clients and servers of udp.c
    scale       `make sim`: simulated clusters; scale_scenes: their scenarios
    signing     `make sim-signing`: what signatures and the member ledger cost with 5,000 hosts
    page        the shared command line, which saves the results and writes the pages
    report      renders the pages, one file for each; charts, scale_plot: draw their charts (all pure)
    stats       samples and their medians; record: the stored form of a run (both pure)
    lab         what the cases share: settings, compiled helpers, alternating runs
    procs       child processes that never outlive the run, and commands with a timeout
    switch      a private AppSwitch instance, driven through its command line
    namespace   a private network namespace; bridge: several of them, joined by veth pairs and a bridge
    names       dnsmasq, which answers the lookups of programs outside AppSwitch
    traps       the trapped calls for each request, and how many entered Python (pure)
    forwarders  HAProxy, pasta and slirp4netns between a client and a server
    cpu         measures idle cores, and the CPU time of a process
    machine     describes the machine and the tools' versions; origin: the same in a sentence, for other pages
    transact.c  client and server of one-byte transactions; peer: the same in Python, if there is no C compiler
    throughput  parses the reports of iperf 2 (pure)
"""
