"""Draws commands and their output as an animated terminal, in an SVG file without scripts, which GitHub can show.

Only the text is recorded. The pace is chosen for reading. A viewer that plays no animations shows the final screen.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from xml.sax.saxutils import escape

_PROMPT = "$ "
_CHARACTER_WIDTH, _LINE_HEIGHT, _MARGIN = 9, 22, 16
_KEY_SECONDS, _PAUSE_SECONDS, _FINAL_SECONDS = 0.035, 0.6, 5.0
_STYLE = """
rect { fill: #161b22 }
text { font: 15px ui-monospace, Menlo, Consolas, monospace; fill: #c9d1d9; white-space: pre }
.command { fill: #7ee787 }
.cover { transform: translateX(100%) }
@media (prefers-reduced-motion) { .cover { display: none } }
"""


@dataclass(frozen=True)
class _Line:
    """A line of the screen, with the seconds at which it appears and at which it is complete."""

    text: str
    is_command: bool
    start: float
    end: float


def draw(transcript: Sequence[tuple[str, str]]) -> str:
    """Return the picture of these commands, each with its output."""
    lines = list(_lines(transcript))
    seconds = lines[-1].end + _FINAL_SECONDS
    width = max(len(line.text) for line in lines) * _CHARACTER_WIDTH
    height = len(lines) * _LINE_HEIGHT
    elements = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width + 2 * _MARGIN}" height="{height + 2 * _MARGIN}"',
        f'  viewBox="0 0 {width + 2 * _MARGIN} {height + 2 * _MARGIN}">',
        f"<style>{_STYLE}",
        *(_animation(row, line, seconds) for row, line in enumerate(lines)),
        "</style>",
        '<rect width="100%" height="100%" rx="8"/>',
        *(_covered_text(row, line) for row, line in enumerate(lines)),
        "</svg>",
    ]
    return "\n".join(elements) + "\n"


def _lines(transcript: Sequence[tuple[str, str]]) -> Iterator[_Line]:
    now = 0.0
    for command, output in transcript:
        typed_at = now + len(command) * _KEY_SECONDS
        yield _Line(_PROMPT + command, True, now, typed_at)
        now = typed_at + _PAUSE_SECONDS
        for text in output.splitlines():
            yield _Line(text, False, now, now + _KEY_SECONDS)
        now += _PAUSE_SECONDS


def _covered_text(row: int, line: _Line) -> str:
    """Return a line's text, and the rectangle that hides what has not appeared yet."""
    top = _MARGIN + row * _LINE_HEIGHT
    kind = "command" if line.is_command else "output"
    return (
        f'<text class="{kind}" x="{_MARGIN}" y="{top + _LINE_HEIGHT * 3 // 4}" xml:space="preserve" '
        f'textLength="{len(line.text) * _CHARACTER_WIDTH}">{escape(line.text)}</text>\n'
        f'<rect class="cover" id="row{row}" x="{_MARGIN}" y="{top}" width="100%" height="{_LINE_HEIGHT}"/>'
    )


def _animation(row: int, line: _Line, seconds: float) -> str:
    """Return the CSS that moves a line's cover aside: key by key for a command, and at once for output."""
    steps = len(line.text) if line.is_command else 1
    return (
        f"#row{row} {{ animation: row{row} {seconds:.2f}s steps({steps}) infinite }}\n"
        f"@keyframes row{row} {{ 0%, {line.start / seconds:.2%} {{ transform: translateX(0) }} "
        f"{line.end / seconds:.2%}, 100% {{ transform: translateX({len(line.text) * _CHARACTER_WIDTH}px) }} }}"
    )
