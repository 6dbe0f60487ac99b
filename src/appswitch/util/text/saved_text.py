"""Decodes the text files that users write, which must be in UTF-8, with or without a byte order mark."""


class NotText(ValueError):
    def __init__(self, line: int) -> None:
        super().__init__(f"line {line} is not in UTF-8")
        self.line = line


def decode(data: bytes) -> str:
    """Return the text. Raises NotText if it is not UTF-8, or has a zero byte, as text in UTF-16 does."""
    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        raise NotText(error.object.count(b"\n", 0, error.start) + 1) from None
    if "\0" in text:
        raise NotText(text.count("\n", 0, text.index("\0")) + 1)
    return text.replace("\n\ufeff", "\n")  # files that were joined have a mark each
