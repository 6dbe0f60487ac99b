"""Formats errors and warnings for standard error."""

#: Longer words in an error message are truncated to this many characters.
_MAX_WORD_LENGTH = 300


def line(message: str) -> bytes:
    """Return an error message as an encoded line, prefixed with the command's name."""
    return f"appswitch: {one_line(message)}\n".encode(errors="backslashreplace")


def warning(message: str) -> str:
    return f"warning: {message}"


def one_line(message: str) -> str:
    """Return the message as one safe line. It may quote user input, so escape control characters and cut long words."""
    words = (word if len(word) <= _MAX_WORD_LENGTH else word[:_MAX_WORD_LENGTH] + "…" for word in message.split(" "))
    return "".join(char if char.isprintable() else repr(char)[1:-1] for char in " ".join(words))
