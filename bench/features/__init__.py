"""Measures what single features cost. `make bench WHAT=NAME` runs the module of that name.

These write a page in docs/:

    udp         the round trips and the rate of datagrams
    containers  containers under AppSwitch and on Docker's bridge
    kubernetes  a Service through AppSwitch and through kube-proxy
    sandbox     the start and the downloads of a sandbox, beside sandbox-runtime
    forward     `appswitch forward`, beside socat and `ssh -L`
    commands    how long commands take

These print a table:

    app           how long `app up` takes
    flows         the recording of a connection
    generators    a connection under each generator
    policy        a connect under many rules
    deferring     what TCP_DEFER_ACCEPT costs a server
    system_calls  the workers' system calls for a local connection
    testing       what the pytest plugin adds to a test
"""
