"""The worker process, which answers the trapped network calls of programs. It has one thread, and must never block.

This is the paper's trap mechanism. Start reading at `loop`, which receives each call from a *generator* (seccomp or
ptrace), and passes it to a handler in `calls/`. `worker` holds the state that all handlers share, and `program` that of
one program.

For a connect(), `calls/dispatch.py` has the steps in order. It executes the route that `decisions` has cached, and
`model/routing/balance.py` picks an instance. Then one of the `transports/` connects. The program gets the connected
socket, so its data never passes through the worker.

A listen() creates a listener and a row in the service table (`listeners/`). `inbound/` accepts connections from other
hosts and from outside, and delivers them to listeners. A call that cannot be answered yet is *parked* until an event
resumes it (`answering/`). A worker may be replaced at any time, so the supervisor and mapped files hold whatever the
next one needs (`recovery/`).

Features attach through two interfaces. `extension` lets them take part when programs come and go, and `network` lets
them give a program another network than the host's. A program that needs a missing feature is refused.

`core` loads the optional compiled core, which runs the loop and answers the most common calls. It calls back into
`core_support`, and owns no state:

- `decisions` and `peer/balancer.py` own the decisions and the round-robin positions. The core asks them, and counts
  turns.
- `program` and the epoll modules of `inspection/` own the programs with their threads and epolls. The core reads them,
  counts new epolls, and runs the epoll reader's BPF program itself.
- `listeners/listeners.py` owns the listeners, which the core only reads.
- `table/connections/ends.py` owns the ends, and `end_index.py` beside it knows which worker has each. The core reads
  and adds ends.
- `answering/waiting_calls.py` and `listeners/accepting.py` own the calls that wait. The core adds and answers accept().
- `other_hosts/handshakes.py` owns the connects that wait for another host. The core adds and completes them.
- `peer/hosts.py` and `inbound/arrivals.py` own the keys and counters of headers. The core reads them, and counts.
"""
