"""The interface of a history's steps."""

from abc import ABC, abstractmethod

from system.mixed.cluster import Cluster
from system.mixed.model import Model


class Operation(ABC):
    """A step of a history. Each subclass is a dataclass whose fields have values of JSON."""

    @abstractmethod
    def is_possible(self, model: Model) -> bool:
        """Return whether the step has an effect now, and one that the model can predict."""

    @abstractmethod
    def perform(self, cluster: Cluster, model: Model) -> None:
        """Change the real cluster. The model has the state before the step."""

    @abstractmethod
    def apply(self, model: Model) -> None:
        """Change the model as the manual says."""
