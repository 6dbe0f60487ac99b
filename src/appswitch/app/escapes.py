"""Finds the escape sequences that matter to a log, or to the user's terminal that shows a program's. No I/O.

Most output has only text and colours, which `has_commands` and `has_controls` tell much faster than any other pattern.
"""

import codecs
import re
from functools import lru_cache

#: The numbers that Ctrl and these keys send.
CTRL_C, CTRL_Z, CTRL_BRACKET = 3, 26, 29

#: The start of a sequence whose end has not been read yet.
_INCOMPLETE = re.compile(rb"\x1b(?:\[[0-?]{0,64}[ -/]?|[\]P^_X][^\x07\x1b\n]*\x1b?|[ -/])?\Z")
_MAX_INCOMPLETE = 4096
_COMMAND = re.compile(rb"\x1b(?!\[[0-9;:]*+m)")
_ORDINARY_BYTES = bytes([*b"\t\n\r\x1b", *range(0x20, 0x7F), *range(0x80, 0x100)])
_C1_CONTROL = re.compile(rb"\xc2[\x80-\x9f]")
_MODE_CHANGE = re.compile(rb"\x1b(?:\[(?:\?([0-9;]{1,64})([hl])|([<>=])([0-9;]{0,16})([um])|[0-9;]*r|[0-9] q)|[=>c])")
_ALTERNATE_SCREENS = (47, 1047, 1049)
#: The private modes that are on by default: wrapping, and the visible cursor.
_ON_BY_DEFAULT = (7, 25)
#: Also cursor keys, the alternate screen, reports of the mouse, focus, colour scheme and size, pasting, and frames.
_TRACKED_MODES = {*_ON_BY_DEFAULT, 1, *_ALTERNATE_SCREENS, 9, *range(1000, 1008), 1015, 1016, 2004, 2026, 2031, 2048}
_MAX_KEYBOARD_LEVELS = 16
#: What a terminal answers by typing, and what acts beyond the screen: all strings but links and titles.
_REQUEST = re.compile(
    rb"\x1b(?:\[(?:\??[0-9;]*n|[>=]?0?c|\?u|>0?q|\??[0-9]*\$p|[0-9;]*t)|(?:\](?![0128];)|[P_])[^\x07\x1b]*(?:\x07|\x1b\\))"
)
#: The answers of a plain terminal about its cursor, its state and its type.
_ANSWERS = {b"6n": b"\x1b[1;1R", b"5n": b"\x1b[0n", b"c": b"\x1b[?1;2c", b"0c": b"\x1b[?1;2c"}
_ANSWERED = re.compile(rb"\x1b\[([56]n|0?c)")
_CLEAR = re.compile(rb"\x1b(?:\[(?:2J|(?:1;1)?H\x1b\[0?J|\?(?:47|1047|1049)[hl])|c)")
_TRACKED = "|".join(map(str, _TRACKED_MODES))
#: Sequences that only draw or choose how keys are sent. A terminal's answer to one has no text of the program's.
_HARMLESS = (
    r"\[[0-9;:]{0,128}[@A-HJ-MPSTXZ`abd-fmrsu]|\[[0-9] q|\[(?:[56]n|0?c|\?u|4[hl]|[<>=][0-9;]{0,16}u|>4(?:;[0-2])?m)"
    rf"|\[\?(?:{_TRACKED})(?:;(?:{_TRACKED})){{0,8}}[hl]|[78=>DEMc]|[()][0B]"
)
_HARMFUL = re.compile(
    rf"\x1b(?!{_HARMLESS})(?:\[[0-?]*[ -/]*[@-~]|[\]P^_X][^\x07\x1b\n]*(?:\x07|\x1b\\)?|[ -/]*[0-~])?"
    r"|[\x00-\x06\x10-\x1a\x1c-\x1f\x7f-\x9f]"
)


def key_pattern(code: int) -> re.Pattern[bytes]:
    """Match a control key, also in the encodings of kitty and xterm that a program may have asked for."""
    character = ord(chr(code + 64).lower())
    return re.compile(rb"\x%02x|\x1b\[%d;(?:5|69|133|197)(?::1)?u|\x1b\[27;5;%d~" % (code, character, character))


@lru_cache(maxsize=1)
def has_commands(output: bytes) -> bool:
    """Return whether output has any sequence but colours. A terminal and its log both ask about the same output."""
    return b"\x1b" in output and bool(_COMMAND.search(output))


def has_controls(output: bytes) -> bool:
    """Return whether UTF-8 has control characters other than tabs, returns, newlines and escapes."""
    return bool(output.translate(None, _ORDINARY_BYTES) or (b"\xc2" in output and _C1_CONTROL.search(output)))


def without_requests(output: bytes) -> bytes:
    """Return output for a terminal that is not to answer it, because another one does or has done so."""
    return _REQUEST.sub(b"", output) if has_commands(output) else output


def answers(output: bytes) -> bytes:
    """Return what a plain terminal would type in reply. Without that, some programs wait or fail."""
    return b"".join(_ANSWERS[request] for request in _ANSWERED.findall(output)) if has_commands(output) else b""


def since_clear(output: bytes) -> bytes:
    """Return the output after the screen was last cleared or switched."""
    return _CLEAR.split(output)[-1]


def without_mode_changes(output: bytes) -> bytes:
    return _MODE_CHANGE.sub(b"", output)


class WholeSequences:
    """Cuts a stream of output only between sequences."""

    def __init__(self) -> None:
        self._incomplete = b""

    def feed(self, data: bytes) -> bytes:
        data = self._incomplete + data
        # The very last byte may be the first half of what ends a string.
        start = data.rfind(b"\x1b", max(0, len(data) - _MAX_INCOMPLETE), len(data) - 1)
        match = _INCOMPLETE.search(data, start if start >= 0 else max(0, len(data) - 1))
        self._incomplete = match[0] if match else b""
        return data[: match.start()] if match else data


class SandboxFilter:
    """Reduces a sandbox's output to text and drawing. Feed it the results of `WholeSequences`.

    Other sequences can set the clipboard, transfer files, or make the terminal type text that the user's shell runs.
    """

    def __init__(self) -> None:
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")

    def feed(self, data: bytes) -> bytes:
        data = self._decoder.decode(data).encode()
        return _HARMFUL.sub("", data.decode()).encode() if has_commands(data) or has_controls(data) else data


class TerminalModes:
    """The lasting changes that a program's output has made to a terminal."""

    def __init__(self) -> None:
        self._private: dict[int, bool] = {}
        self._keyboard_levels: list[bytes] = []
        #: The sequences that have made other changes, by the sequence that undoes each.
        self._others: dict[bytes, bytes] = {}

    @property
    def is_full_screen(self) -> bool:
        return any(number in self._private for number in _ALTERNATE_SCREENS)

    def feed(self, output: bytes) -> None:
        for match in _MODE_CHANGE.finditer(output) if has_commands(output) else ():
            sequence = match[0]
            if match[1]:
                self._set_private(match[1], is_on=match[2] == b"h")
            elif match[5] == b"u":
                self._set_keyboard_level(sequence, match[3], match[4])
            elif sequence == b"\x1bc":
                self._private, self._keyboard_levels, self._others = {}, [], {}
            elif sequence.endswith(b"r"):
                self._others[b"\x1b7\x1b[r\x1b8"] = b"\x1b7" + sequence + b"\x1b8"  # a region moves the cursor
            elif sequence.endswith(b"q"):
                self._others[b"\x1b[0 q"] = sequence
            elif sequence.startswith(b"\x1b[>4"):
                self._others[b"\x1b[>4m"] = sequence
            elif not match[3]:
                self._others[b"\x1b>"] = sequence

    def entering(self) -> bytes:
        """Return the sequences that bring an ordinary terminal into these modes."""
        private = (_private_mode(number, is_on=is_on) for number, is_on in self._private.items())
        return b"".join([*private, *self._keyboard_levels, *self._others.values()])

    def leaving(self) -> bytes:
        """Return the sequences that undo these modes, and end any colour."""
        private = (_private_mode(number, is_on=not is_on) for number, is_on in reversed(self._private.items()))
        return b"".join([*self._others, b"\x1b[<u" * len(self._keyboard_levels), *private, b"\x1b[0m"])

    def _set_private(self, numbers: bytes, *, is_on: bool) -> None:
        for number in _TRACKED_MODES.intersection(map(int, filter(None, numbers.split(b";")))):
            if is_on != (number in _ON_BY_DEFAULT):
                self._private[number] = is_on
                continue
            for each in _ALTERNATE_SCREENS if number in _ALTERNATE_SCREENS else [number]:
                self._private.pop(each, None)

    def _set_keyboard_level(self, sequence: bytes, action: bytes, count: bytes) -> None:
        """Follow the stack of kitty's keyboard protocol."""
        if action == b">":
            self._keyboard_levels = [*self._keyboard_levels, sequence][-_MAX_KEYBOARD_LEVELS:]
        elif action == b"<":
            del self._keyboard_levels[-max(1, int(count) if count.isdigit() else 1) :]
        else:
            self._others[b"\x1b[=0u"] = sequence


def _private_mode(number: int, *, is_on: bool) -> bytes:
    return b"\x1b[?%d%b" % (number, b"h" if is_on else b"l")
