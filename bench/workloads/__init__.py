"""Measures ordinary application stacks natively, on a bridge and under AppSwitch: `make bench WHAT=workloads`.

__main__    the command line
streams     that of `make bench WHAT=streams`, which measures iperf on the same networks
runner      runs each workload on the networks in turn
networks    the three networks, each with its own host and its own outside
stacks      the servers and the client of each workload
programs/   the pages that the servers run, and the clients in Go, JavaScript and Python
"""
