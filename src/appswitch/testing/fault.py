"""The handle of an injected fault."""

import warnings
from typing import Self

from appswitch.control.requests import AddFault, ClearFaults, ListFaults
from appswitch.testing.manager_client import ManagerClient


class ActiveFault:
    """A fault that `Network.fault` has injected.

    Used as a context manager, the object clears the fault at the end of the `with` block. The attribute `id` is the
    fault's ID in `appswitch fault list`.
    """

    def __init__(self, manager: ManagerClient, request: AddFault) -> None:
        row = manager.request(request)
        self._manager = manager
        self._final_hits: int | None = None
        self.id: int = row["id"]
        for message in row["warnings"]:
            warnings.warn(message, RuntimeWarning, stacklevel=3)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.clear()

    @property
    def hits(self) -> int:
        """The number of connects, lookups and open connections that the fault has affected.

        You can still read the number after the fault has ended.
        """
        if self._final_hits is not None:
            return self._final_hits
        return sum(row["hits"] for row in self._manager.request(ListFaults(ended=True)) if row["id"] == self.id)

    def clear(self) -> None:
        """End the fault. The connects that it was holding back then go through."""
        if self._final_hits is None:
            [row] = self._manager.request(ClearFaults(ids=[self.id]))
            self._final_hits = row["hits"]
