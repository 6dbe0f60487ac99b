"""Many programs in the situations in which a switch could add errors: `make check WHAT=compat CHECK_ARGS=--situations`.

`programs.py` lists the programs, `trial.py` the situations, and `stages.py` arranges each of them.
"""
