"""The `appswitch` command line. Each command has a module of the same name, which defines its `COMMAND`.

`main` imports that module, and `options` and `subcommands` parse the arguments. `output` and `listing` format the
results, which `layout` fits into a terminal. Most commands query the switch, the per-host daemon, over its control
socket (`ask`). `run` also uses `launch` to become the program.
`settings/` reads the settings of `up`, and `checks/` has the checks of `doctor`. No other package imports this one.
"""
