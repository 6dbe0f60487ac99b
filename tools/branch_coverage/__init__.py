"""`make coverage`: measures which statements and branches of AppSwitch the tests reach, in all of its processes.

coverage.py finds the possible branches and writes the report, but its tracer does not record them here. That saves its
data when a process exits, whereas ours are killed, execute other programs, close all descriptors, and change their user
and their root directory. It would also slow them down, and it does not start under `python -S`.

So `probes.py` compiles each module with *probes*: assignments that set one byte each in a shared, mapped file.
`recording.py` puts that bytecode into `__pycache__` while a command runs, and `report.py` gives the result to
coverage.py. A process that cannot open the file at its start, as inside a sandbox, runs without being counted.
"""
