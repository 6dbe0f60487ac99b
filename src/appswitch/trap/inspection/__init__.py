"""Finds out what no trapped call tells: which sockets a program still has, and in which epolls.

Calls such as close(), dup(), fork() and epoll_ctl() are not trapped, so these modules ask /proc and sock_diag(7). Start
reading at `epolls`, which moves a socket's registrations to its replacement, and which `epolls_by_reader` speeds up
for root's switch. `epoll_records` does so for a program whose epoll_ctl() is trapped after all (`--trap-epoll`).
`socket_finder` and `socket_descriptors` find the processes that have a socket. `live_ends`, `accepted_sockets` and
`close_watch` notice that sockets were closed. `namespaces` tells in which network namespace one was created.
"""
