"""Runs a sandbox's command in a PID namespace, while `run` still behaves like that command to its caller.

    caller -> outer process (`outer`) -> init, process 1 of the namespace (`init`) -> the command

`start` forks them, and `messages` has what they tell each other. The outer process passes signals on, and stops and
exits as the command does. The init ends the other processes. `terminal` is the pseudo-terminal of a sandbox whose
processes may remain. None of this needs a running switch. native/launcher/job.c does the same in C, except for that
terminal.

Both processes are inside the program's other namespaces and under its filter. They keep their capabilities there, so
the program cannot inspect them. AppSwitch may be installed where the sandbox can write, so they import nothing late.
"""
