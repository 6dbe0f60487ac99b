"""`make bench-approaches`: one service under each approach to application identity in section 3 of the paper.

    __main__     the rows, and the order of the experiments
    experiments  what is measured; the same code for every approach
    deployment   nginx and its clients under one approach · client: the polling client · answers: its output (pure)
    approach     what an approach must provide; routed, ports, vxlan, nat, dns, proxy and switched each do
    testbed      the hosts, and the commands that configure them · container: an application's own namespace

The hosts are those of the tests: tests/ must be on the path.
"""
