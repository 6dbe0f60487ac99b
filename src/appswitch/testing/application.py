"""The handle of an application (app.toml or a Procfile) in a private network."""

import json
import re
from collections.abc import Callable, Sequence
from typing import Self

from appswitch.control.errors import SwitchError
from appswitch.testing.process import NotReadyError

#: Matches the last line of a failed `app up`. It does not hold for `Network.up`, which then stops the application.
_STAYS_UP = re.compile(r"\n\S+ stays up: .*\Z")


class RunningApp:
    """An application that `Network.up` has started.

    The attribute `name` is the name by which programs reach the application. Used as a context manager, the object
    stops the application at the end of the `with` block.
    """

    def __init__(self, command: Callable[..., str]) -> None:
        """`command` runs `appswitch app` for this application, and returns the output."""
        self._command = command
        self._final_output: str | None = None
        self.name = ""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self, parts: Sequence[str], timeout: float) -> None:
        """Start the given parts, or all parts if the list is empty, and wait until they are ready.

        The method raises `NotReadyError` if they are not ready after `timeout` seconds.
        """
        try:
            self._command("up", "--detach", f"--timeout={timeout}", "--", *parts)
        except SwitchError as error:
            raise NotReadyError(f"the application is not ready:\n{_STAYS_UP.sub('', str(error))}") from None
        self.name = json.loads(self._command("ps", "--output=json"))[0]["app"]

    @property
    def output(self) -> str:
        """The log of all parts, as `appswitch app logs` prints it."""
        return self._command("logs") if self._final_output is None else self._final_output

    def stop(self) -> None:
        """Stop all parts, as `appswitch app down` does."""
        if self._final_output is None:
            self._command("down")
            self._final_output = self.output
