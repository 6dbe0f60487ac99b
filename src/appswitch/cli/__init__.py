"""The `appswitch` command: a file for each of its commands, and the settings that they read.

`main` picks the command. Commands ask a running switch over its control socket (`control.client`); `run` also uses
`launch` to become the program. Nothing else imports this package.
"""
