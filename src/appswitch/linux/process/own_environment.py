"""Reads the environment with which this process was executed. It imports nothing, for the start of a command."""


def read() -> dict[bytes, bytes]:
    """Return the environment as execve(2) has passed it, without the LC_CTYPE that Python may have set."""
    with open("/proc/self/environ", "rb") as file:
        variables = (entry.partition(b"=") for entry in file.read().split(b"\0")[:-1])
        return {name: value for name, _, value in variables}
