"""Measures AppSwitch across hosts, which are network namespaces. `make bench WHAT=NAME` runs a benchmark, as root.

The benchmarks are:

    cluster    the overhead between five hosts; its case over a link with latency is in delay
    failover   new connections that can fail over, on that link
    secure     a secure cluster compared with WireGuard and stunnel
    kernel     new connections under the kernel generator
    gateway    a gateway compared with HAProxy
    detection  how soon the hosts notice that one of them has failed
    fleet      what ordinary events cost a cluster of 40 hosts
    health     how soon a failing instance is skipped, and the request rate with a slow or hanging one
"""
