"""The `appswitch` command line. No other package imports this one.

`main` loads a command from `commands/`, has `parsing/` read its arguments, and runs it. `output/` formats the results.

The other modules do work for the commands. Most commands query the switch, the per-host daemon, over its control socket
(`ask`). `settings/` reads the settings of `up`, `profiles/` has the saved options of `run`, and `checks/` has the
checks of `doctor`. `ui/` is the web page of `appswitch ui`.
"""
