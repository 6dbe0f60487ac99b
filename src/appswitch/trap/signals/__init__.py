"""Keeps the results of trapped calls right when a signal interrupts them. Start reading at `interruptions`.

`interruptions` remembers a result that its thread did not receive, for the call that the thread repeats.

A signal handler without SA_RESTART makes the call fail instead. `failed_calls` notices that it is not repeated, and
`switch/supervisor/children/signal_tracers.py` starts a *signal tracer* for the program. From then on
`trap/tracer/interrupted_calls.py` restarts such calls. `signal_tracer_link` tells the tracer whether a blocking call
had begun to wait, and makes it detach for the program's own debuggers.

`exit_requests` judges whether a thread that `--wait-for` holds must return to its event loop after a signal.
"""
