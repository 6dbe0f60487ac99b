"""Refuses a container whose engine keeps its state in a format that we do not know.

The readers in this package treat an absent optional field as "none", so a renamed one would silently change a
container's network or identity. They therefore require the fields that the engine always writes. What they conclude
about networks is also compared with the container's addresses when it starts (`networks.describe`).
"""

from collections.abc import Iterator
from contextlib import contextmanager

from appswitch.model.identity import Refusal

_ENGINE_NAMES = {"docker": "Docker", "podman": "Podman", "cri": "containerd"}


def refusal(engine: str, cause: str) -> Refusal:
    """Return the error for a container of this engine, which is named as in `Facts.engine`."""
    name = _ENGINE_NAMES[engine]
    return Refusal(
        f"this version of {name} describes the container in a format that AppSwitch does not know ({cause}): "
        "upgrade AppSwitch, or run the container with runc"
    )


@contextmanager
def refusing(engine: str) -> Iterator[None]:
    """Raise Refusal if the block fails on a field that is missing or has an unexpected type."""
    try:
        yield
    except KeyError as error:
        raise refusal(engine, f"the field {error} is missing") from None
    except (LookupError, TypeError, AttributeError, ValueError) as error:
        raise refusal(engine, str(error)[:200]) from None
