"""Measures AppSwitch's overhead on one host: `make bench WHAT=host`. bench/__main__.py lists these cases.

Other benchmarks reuse the clients and servers of the first three.

    transactions  a connect, one byte each way and a close
    web           nginx under wrk
    stores        Redis and PostgreSQL
    peers         AppSwitch beside HAProxy, pasta and slirp4netns, which forwarders sets up
    startup       how much `appswitch run` delays a program's start
    footprint     the switch's memory, and its activity while idle
    allow_list    a connect under a long allow list
    table         a table of 100,000 services, whose reader and writer processes are in rows
"""
