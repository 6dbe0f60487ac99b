"""Measures busy servers, and UDP and DNS that leave the host, with and without root, beside a bridge and pasta.

__main__    the command line of `make bench WHAT=busy`
cases       its servers and clients
datagrams   the command line, servers and clients of `make bench WHAT=datagrams`
runner      runs a case on the networks in turn
networks    a bridge, root's switch, an ordinary user's switch and pasta, on one host or two
"""
