"""Measures busy servers and traffic to the outside, with and without root: `make bench WHAT=busy`.

__main__    the command line; runs each case on the networks in turn
networks    a bridge, root's switch, an ordinary user's switch and pasta
cases       the servers and the clients of each case
"""
