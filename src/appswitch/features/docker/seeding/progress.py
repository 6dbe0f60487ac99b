"""Keeps a client informed while it waits for seeding. Docker's API has no place for progress in a creation's reply."""

from collections.abc import Callable
from contextlib import suppress

import h11

from appswitch.features.docker.exchange import Exchange


class SeedingProgress:
    """The client of a request. `note` takes its pid and a text, which the runner then shows."""

    def __init__(self, exchange: Exchange, note: Callable[[int, str], None]) -> None:
        self._exchange, self._note = exchange, note

    def tell(self, text: str) -> None:
        self._note(self._exchange.client_pid, text)

    def keep_alive(self) -> None:
        """Keep Compose 1 and Docker's library for Python from giving up after a minute of silence.

        They skip any number of these replies. Go's clients may refuse the sixth, and have no timeout.
        """
        agent = b"".join(value for name, value in self._exchange.headers if name.lower() == b"user-agent")
        if b"docker-py/" in agent or b"docker-sdk-python/" in agent:
            with suppress(OSError, h11.ProtocolError):  # the client has left, and the copying goes on
                self._exchange.send_continue()
