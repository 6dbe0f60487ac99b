"""Socket addresses, options and queues, and the kernel's lists of sockets.

`sockaddr` converts addresses, and `sockopt` has the shared numbers, such as those of options and the DNS port.
`fd_passing` sends descriptors to another process. `sock_diag` and `udp_diag` ask the kernel which sockets exist. A
`placeholder` is a TCP socket that stays in SYN_SENT while a worker connects another.
"""
