"""`appswitch app`: runs an application that an app.toml, a Procfile or a command describes.

These modules read the command line, wait and print. `appswitch.app` has the steps between, and defines the terms.

`command` declares the subcommands, and `arguments` parses their options. `start` has `up`, `restart` and `run`, `stop`
has `down` and `prune`, `view` has the listings, and `units` has those for systemd. `inside` has the subcommands that
work in a copy's sandbox, and `own_copy` directs those under any other `app run` to their copy.
"""

from appswitch.cli.commands.app.command import COMMAND as COMMAND
