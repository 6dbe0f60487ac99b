"""Keeps the results of trapped calls right when a signal interrupts them. Start reading at `interruptions`.

`interruptions` remembers a result that its thread did not receive, for the call that the thread repeats.

A signal handler without SA_RESTART makes the call fail instead, unless a *signal tracer* restarts it
(`trap/tracer/interrupted_calls.py`). `switch/supervisor/children/signal_tracers.py` starts one for the program in two
cases. `handler_search` has found a process that handles the signals of children or timers, or `failed_calls` has
noticed that a call was not repeated. `signal_tracer_link` tells the tracer whether a blocking call had begun to wait,
and makes it detach for the program's own debuggers.

`exit_requests` judges whether a thread that `--wait-for` holds must return to its event loop after a signal.

A program can still notice these differences:

- If a signal ends a blocked `accept()` or `connect()` and the program then closes the socket, the socket may really
  close somewhat later.
- If a program deliberately calls `connect()` or `bind()` a second time right after an `SA_RESTART` handler has run, it
  can get the first call's result again.
- When a handler with `SA_RESTART` interrupts an `accept()` that has `SO_RCVTIMEO`, the call is restarted with a new
  timeout. Natively it gives `EINTR`.
- If a signal ends a `connect()` that `--wait-for` is holding, poll reports immediately that the socket is ready.
  Calling `connect()` again, or reading `SO_ERROR`, waits for the real outcome.
- Unless calls are restarted, the first `send()` after an interrupted `connect()` can give `EPIPE`.
- While calls are restarted, a TCP `connect()` with `SO_SNDTIMEO` that waits at a full queue can miss its `EINTR`, if an
  ignored signal follows the handled one at once.
- A process that handles the signals of children or timers is stopped once, even if it has SA_RESTART, and a fork a few
  times. If the tracer or the worker is killed in that fraction of a millisecond, one of its threads can be left with
  blocked signals, or with a wrong result of a call.
- While a program has a tracer, the signals that it ignores can prolong timeouts and shorten transfers.
  `trap/tracer/__init__.py` lists those cases.
"""
