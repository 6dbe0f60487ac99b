"""The tracer: one process for each program of the ptrace generator, which does the work of a seccomp listener.

It makes no decisions. It reports the program's trapped calls to a worker, and applies that worker's answers. Start
reading at `process`, which has its loop. `stops` reads the threads' stops. `stopped_call` controls one stopped thread,
and `injection` installs a descriptor in that thread. `restarts` hides the signals that the program ignores from the
calls in `blocking_calls`.

A *signal tracer* (`signal_tracer`, `tracees`, `interrupted_calls`, `debuggers`) serves `--restart-calls` under the
other generators. `examinations` chooses its processes, with `handler_probes` and `interrupts`. It shares `stops` and
`restarts`, and so the effects of ignored signals.

Only the supervisor starts a tracer, because a tracer tells a worker which thread's memory to write. It attaches with
the rights of the program's user, so the kernel refuses any other user's process. It outlives upgrades. If it is slow
to install a socket, the worker continues without it, and a program with no free descriptor loses that connection.

Before the start, `run` tests which calls an outer seccomp listener takes. For those the filter raises SIGSYS, which
outranks a listener and which the tracer intercepts. A signal interrupts a trapped call only if that is a blocking
connect() or accept() that has begun to wait. For other calls it waits for the answer, or for a second at most.

docs/reference/rare-differences.md lists what a traced program can notice.
"""

#: A tracer's command line is this name, and the pid of its program's first process.
PROCESS_NAME = "appswitch-trace"
