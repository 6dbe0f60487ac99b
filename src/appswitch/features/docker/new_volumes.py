"""Creates the volumes that a new container names, so that they get the copy's label, and takes them back."""

import threading
from collections.abc import Sequence
from contextlib import suppress

from appswitch.features.docker.endpoints import ApiCall
from appswitch.features.docker.engine import DockerEngine
from appswitch.features.docker.names import VOLUMES
from appswitch.features.docker.settings import DockerError, Document


class CreationTurns:
    """The requests of a copy that are creating something. Any thread may use it."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.current: set[NewVolumes] = set()


class NewVolumes:
    """Encloses one request that creates an object. If that fails, the volumes that were added for it are removed.

    They stay if another creation has run meanwhile, because that may rely on them.
    """

    def __init__(self, engine: DockerEngine, turns: CreationTurns) -> None:
        self._engine = engine
        self._turns = turns
        self._added: list[str] = []
        self._is_alone = True

    def __enter__(self) -> NewVolumes:
        with self._turns.lock:
            for other in self._turns.current:
                other._is_alone = self._is_alone = False
            self._turns.current.add(self)
        return self

    def add(self, volumes: Sequence[Document]) -> None:
        """Create volumes that do not exist yet. Raises DockerError."""
        for volume in volumes:
            created = self._engine.request(ApiCall("POST", "", (VOLUMES, "create")), volume).json()
            if created["Driver"] == "local":  # another driver may have attached data that existed before
                self._added.append(created["Name"])

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        with self._turns.lock, suppress(DockerError):
            self._turns.current.remove(self)
            for name in self._added if error and self._is_alone else ():
                self._engine.request(ApiCall("DELETE", "", (VOLUMES, name)))
