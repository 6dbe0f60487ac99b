"""`appswitch app`: runs an application that an app.toml or a Procfile describes.

A part is one entry of that file. A copy is one running application, such as that of a git worktree. Each copy has a
runner, a background process that starts and supervises its parts (`appswitch.app.runner`).

`command` dispatches the subcommands to `start`, `stop`, `view` and `units`. `copy` finds the copy that is meant,
and `switches` its switch. `placement` stops the copies that it replaces, and `old_switches` any unreachable switch in
its way. `request` asks its runner to start parts, and `output` prints their logs. `sandbox` applies `up --sandbox`, and
`inside` has the subcommands that work in that sandbox. `own_copy` directs those under any other `app run` to their
copy. `up_arguments` recognizes the command of `up -- CMD`, and `remembered_commands` keeps it. `browse` opens a
copy's window, and `docker` applies `up --docker`.
"""

from appswitch.cli.commands.app.command import COMMAND as COMMAND
