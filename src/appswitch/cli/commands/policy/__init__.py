"""`appswitch policy`: manages the access policy, a TOML document that says which programs may connect to which.

`command` has the subcommands. `report` evaluates a policy against the running programs, and `observed` collects the
traffic for `policy suggest`.
"""

from appswitch.cli.commands.policy.command import COMMAND as COMMAND
