"""Keeps the results of trapped calls right when a signal interrupts them. Start reading at `interruptions`.

`interruptions` remembers a result that its thread did not receive, for the call that the thread repeats.

A signal handler without SA_RESTART makes the call fail instead, unless a *signal tracer* restarts it
(`trap/tracer/interrupted_calls.py`). `switch/supervisor/children/signal_tracers.py` starts one for the program in two
cases. `handler_search` has found a process that handles the signals of children or timers, or `failed_calls` has
noticed that a call was not repeated. `signal_tracer_link` tells the tracer whether a blocking call had begun to wait,
and makes it detach for the program's own debuggers.

`exit_requests` judges whether a thread that `--wait-for` has parked must return to its event loop after a signal.

docs/reference/rare-differences.md lists what a program can still notice.
"""
