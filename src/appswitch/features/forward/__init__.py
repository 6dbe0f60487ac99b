"""`appswitch forward`, and parts with `outside`: a TCP forwarder that runs as an ordinary program.

A forwarder takes clients from one side, and leads them to targets on the other:

    command                    clients come from          targets are reached by
    forward                    the machine's loopback     its own connects
    forward --name             its name                   its own connects
    forward --via              the machine's loopback     a tunnel through ssh
    forward --name --via       its name                   a tunnel through ssh
    the far end of a tunnel    the tunnel                 its own connects

The command does what a program cannot: it asks the switch (`checks`), opens the machine's ports (`listeners`), and
forks the process that runs ssh (`ssh`). It then executes `program` with a `Job`, under `appswitch run`. Only the third
row needs no switch.

`target` connects to one target and tracks its health. `linux.sockets.splice` copies between two sockets. `tunnel`
carries many connections, each a `stream`, over one pair of pipes, and `tunnel_client` keeps such a tunnel up.
`ssh_config` keeps its ssh apart from the user's other sessions, and `logins` limits refused logins.
"""
