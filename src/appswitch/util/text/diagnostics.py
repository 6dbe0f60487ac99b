"""Formats and prints errors, warnings and confirmations."""

import os

#: Longer words in an error message are truncated to this many characters.
_MAX_WORD_LENGTH = 300


def print_stderr(message: str, exit_code: int = 0) -> int:
    """Print an error or notice to standard error, and return `exit_code`."""
    try:
        os.write(2, line(message))
    except OSError:
        pass
    return exit_code


def warn(message: str) -> None:
    print_stderr(warning(message))


def print_status(text: str) -> int:
    """Print a confirmation of a completed action. Return 0 even if printing fails, because the action has succeeded."""
    try:
        print(text, flush=True)
    except OSError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
    return 0


def line(message: str) -> bytes:
    """Return an error message as an encoded line, prefixed with the command's name."""
    return f"appswitch: {one_line(message)}\n".encode(errors="backslashreplace")


def warning(message: str) -> str:
    return f"warning: {message}"


def one_line(message: str) -> str:
    """Return the message as one safe line. It may quote user input, so escape control characters and cut long words."""
    words = (word if len(word) <= _MAX_WORD_LENGTH else word[:_MAX_WORD_LENGTH] + "…" for word in message.split(" "))
    return "".join(char if char.isprintable() else repr(char)[1:-1] for char in " ".join(words))
