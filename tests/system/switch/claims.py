"""Builds claims for the tests of the registry."""

import ipaddress
from typing import Any

from appswitch.switch.program_request import check_request
from appswitch.switch.registry import Registry

RANGE = ipaddress.IPv4Network("100.64.0.0/10")


def claim(registry: Registry, uid: int = 1000, **message: Any) -> Any:
    return registry.claim(check_request(message), uid=uid, pid=1)
