"""Remembers which UDP sockets of a program forbid fragments. Workers report the options, but nobody reports a close.

A socket forbids fragments with `IP_PMTUDISC_DO`, `IP_PMTUDISC_PROBE`, their IPv6 forms, or `IPV6_DONTFRAG`. It then
learns the MTU of its path to the outside as it would from a router: its first datagram that is too long is dropped, and
afterwards the socket gets `EMSGSIZE` and the right `IP_MTU`.
"""

from collections.abc import Container

MAX_OPTIONS = 4096


class DontFragmentOptions(dict[tuple[int, int], None]):
    """The options that are set, oldest first, each as the socket's cookie and the option's number."""

    @property
    def is_full(self) -> bool:
        return len(self) >= MAX_OPTIONS

    def make_room(self, bound_cookies: Container[int]) -> int:
        """Drop a quarter of the options, first those of sockets that are not bound. Return how many others went."""
        dropped = sorted(self, key=lambda key: key[0] in bound_cookies)[: MAX_OPTIONS // 4]
        for key in dropped:
            del self[key]
        return sum(cookie in bound_cookies for cookie, _ in dropped)
