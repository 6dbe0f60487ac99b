"""Keeps a long-running process on the version that it has loaded, whatever happens to the installation on disk.

The switch and an application's runner import some modules only when they first need them, to save memory and start
time. By then a package manager may have replaced, moved or deleted the files. So each of them calls `pinning.pin` when
it starts, and the processes that it forks inherit the result:

1. `contents.py` lists what may be needed later: the rest of this package, libraries, and data files.
2. `snapshot.py` copies those files into one unnamed file, and holds compiled extensions open. The kernel frees both
   when the last process exits, and nobody can open them by a path.
3. `importer.py` loads a module from its place while the file there is unchanged, and otherwise from the snapshot. It
   refuses a module whose version it cannot vouch for, which `status` reports.

Start reading at `pinning.py`. An upgrade executes a new keeper, which takes a snapshot of its own installation.
`script.py` finds the installation's `appswitch` command, and `interpreter.py` keeps the user's variables from Python.
"""
