"""`make bench WHAT=approaches`: one service under each approach to application identity in section 3 of the paper.

    __main__     lists the approaches and runs the experiments in order
    experiments  the measurements, which are the same for every approach
    deployment   runs nginx and its clients; client is the polling client, and answers parses its output
    approach     the interface that routed, ports, vxlan, nat, dns, proxy and switched implement
    testbed      the hosts and the commands that configure them; container is an application's namespace

It uses the tests' hosts, so tests/ must be on the path.
"""
