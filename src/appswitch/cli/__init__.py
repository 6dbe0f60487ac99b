"""The `appswitch` command line. Each command has a module of the same name, which defines its `COMMAND`.

`main` imports that module, `options` parses the arguments, and `output` and `listing` format the results. Most commands
query the switch, the per-host daemon, over its control socket (`ask`). `run` also uses `launch` to become the program.
`settings/` reads the settings of `up`, and `checks/` has the checks of `doctor`. No other package imports this one.
"""
