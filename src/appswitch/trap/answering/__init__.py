"""Parks the trapped calls that must wait, and delivers the answers. Start reading at `waiting_calls`.

A parked call leaves its thread blocked until an event resumes it, such as space in an accept queue
(`peer/backlog_waiters.py`) or a new row in the service table (`table_waiters`).

An answer waits in `answers` until the handler has closed its copies of the program's sockets. `wake_ups` chooses the
processor on which the thread resumes. If a signal discards the answer, `trap/signals/interruptions.py` and
`trap/calls/restarts.py` repeat the result, and `new_descriptors` takes an accepted socket back.
"""
