"""Looks up a name from inside a program."""

from system.service.acting import Actor


def addresses(actor: Actor, name: str) -> list[str]:
    """What glibc finds."""
    code = f"sorted({{a[4][0] for a in getaddrinfo('{name}', 80, AF_INET, SOCK_STREAM)}})"
    actor(f"try: found = {code}\nexcept gaierror as error: found = [error.errno == EAI_NONAME]")
    found: list[str] = actor("found")
    return found
