"""Passes a change of `appswitch allow` on to the runners of sandboxed copies, so that no restart inside undoes it."""

from collections.abc import Collection
from contextlib import closing

from appswitch.app.copy.discovery import UserCopies
from appswitch.app.session import IncompatibleRunner, Session
from appswitch.util.text.diagnostics import warn

_TIMEOUT = 20.0


def tell_runners(copies: UserCopies, targets: Collection[str], entries: str, *, remove: bool) -> None:
    """Change the planned lists of the parts with these labels or names. Only a sandbox's runner acts on that."""
    names = {target.partition("/")[0] for target in targets}
    for run in copies.runs:
        if any(row.label.partition("/")[0] in names for row in run.status.parts) and (sock := run.state.connect()):
            with closing(Session(run.state, sock, lambda *_: None)) as session:
                session.send("allow", targets=list(targets), entries=entries, remove=remove)
                try:
                    session.wait(lambda: True, _TIMEOUT)
                except IncompatibleRunner as error:  # the switch has changed the lists already
                    warn(str(error))
