"""The interface of a connect that continues while its program has a placeholder."""

from typing import Any, Protocol

from appswitch.trap.program import TrappedProgram


class Background(Protocol):
    """A slow connect() that the worker makes on a second socket (`transports.background`).

    Meanwhile the program has a *placeholder*, a socket that stays in SYN_SENT. `pending_error` answers its SO_ERROR,
    and `connect_again` a repeated connect(). `fail` gives up with an errno. `splice` has the gateway process copy data
    between the placeholder and the second socket, if that is connected. `prepare_for_restart` ends what the next worker
    could not continue. `close` releases everything.
    """

    program: TrappedProgram

    @property
    def promised(self) -> bool:
        """Whether SO_ERROR has already reported success."""

    def pending_error(self, attempt: Any) -> int: ...
    def connect_again(self, attempt: Any) -> bool: ...
    def fail(self, code: int) -> None: ...
    def splice(self) -> None: ...
    def prepare_for_restart(self) -> None: ...
    def close(self) -> None: ...
