"""How errors and warnings are written to standard error."""

#: Characters that are shown of a word of an error message.
_WORD = 300


def line(sentence: str) -> bytes:
    return f"appswitch: {one_line(sentence)}\n".encode(errors="backslashreplace")


def warning(sentence: str) -> str:
    return f"warning: {sentence}"


def one_line(sentence: str) -> str:
    """The sentence as a line that can be read and commands no terminal, whatever words of the user's are in it."""
    words = (word if len(word) <= _WORD else word[:_WORD] + "…" for word in sentence.split(" "))
    return "".join(char if char.isprintable() else repr(char)[1:-1] for char in " ".join(words))
