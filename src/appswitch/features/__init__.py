"""What AppSwitch adds to the paper's design. No module of the core imports this package.

Each feature has a folder for each process in which it takes part. `appswitch.assembly` lists what each process runs.
A feature's data and pure decisions stay in `model/` and `table/`, where the order of the checks can be read as a whole.
"""
