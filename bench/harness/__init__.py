"""Provides what the benchmarks share. Start reading at page.py, which runs a benchmark's cases with a `Lab`.

Running a benchmark:

    page        the command line, which saves the results and writes the pages
    lab         settings, compiled programs and alternating runs
    variants    other checkouts and disabled features, which `--compare` adds to the rounds
    paths       the folders of the repository, the programs and the results
    procs       child processes that never outlive the run, and commands with a timeout

Setting up networks:

    switch      a private switch
    namespace   a private network namespace
    bridge      several namespaces, joined by veth pairs and a bridge
    names       dnsmasq, which answers the lookups of programs outside AppSwitch

Recording results:

    stats       samples and their medians
    record      the stored form of a run
    cpu         idle cores, and the CPU time of a process
    traps       the trapped calls for each request, and how many entered Python
    throughput  the reports of iperf 2, and the repetition of its late runs
    machine     the machine and the tools' versions
    origin      the same in prose, for the pages of test suites
"""
