"""Makes a Dockerfile use a copy's private tags, for the classic builder. This module does no I/O."""

import re
from collections.abc import Callable, Mapping

#: An instruction with its continued lines. Comments and empty lines may stand between those.
_INSTRUCTION = r"(?m)^[ \t]*(?P<verb>[A-Za-z]+)(?P<rest>(?:{escape}[ \t\r]*\n(?:[ \t\r]*(?:#.*)?\n)*|.)*)"
_VARIABLE = re.compile(r"\$(?:(\w+)|\{(\w+)(?:(:?)([-+?])((?:[^{}]|\{[^{}]*\})*))?\})")
_WORD = re.compile(r"""(?:"[^"]*"|'[^']*'|\S)+""")
_FROM_FLAG = "--from="
_BYTE_ORDER_MARK = "\ufeff"


def with_images(content: bytes, arguments: Mapping[str, str | None], replace: Callable[[str], str | None]) -> bytes:
    """Replace each image of FROM and COPY --from for which `replace` returns a name. `arguments` are the build's."""
    text = content.decode(errors="surrogateescape").removeprefix(_BYTE_ORDER_MARK)
    escape = "`" if re.match(r"(?i)(?:#.*\n)*?#\s*escape\s*=\s*`", text) else r"\\"
    reader = _DockerfileReader(arguments, replace)

    def change(match: re.Match[str]) -> str:
        joined = re.sub(rf"{escape}[ \t\r]*\n(?:[ \t\r]*(?:#.*)?\n)*", "", match["rest"])
        words = _WORD.findall(joined)
        changed = reader.read(match["verb"].upper(), words)
        if changed == words:
            return match[0]
        return " ".join([match["verb"], *changed]) + "\n" * match[0].count("\n")  # errors keep their line numbers

    result = re.sub(_INSTRUCTION.replace("{escape}", escape), change, text)
    return content if result == text else result.encode(errors="surrogateescape")


class _DockerfileReader:
    """Follows the stages of a Dockerfile, and the arguments before the first one."""

    def __init__(self, arguments: Mapping[str, str | None], replace: Callable[[str], str | None]) -> None:
        self._arguments = arguments
        self._replace = replace
        self._variables: dict[str, str] = {}
        self._stages: list[str] = []

    def read(self, verb: str, words: list[str]) -> list[str]:
        """Return the words of the next instruction, with its image replaced."""
        if verb == "ARG" and not self._stages:
            for word in words:
                self._declare(word)
        elif verb == "FROM":
            return self._begin_stage(words)
        elif verb == "COPY":
            return list(map(self._copy_word, words))
        return words

    def _declare(self, word: str) -> None:
        name, equals, default = word.partition("=")
        if (given := self._arguments.get(name)) is not None:
            self._variables[name] = given
        elif equals:
            self._variables[name] = self._expanded(default)

    def _begin_stage(self, words: list[str]) -> list[str]:
        flags = [word for word in words if word.startswith("--")]
        if not (rest := words[len(flags) :]):
            return words
        image = self._image(self._expanded(rest[0])) or rest[0]
        self._stages.append(rest[2].lower() if rest[2:] else "")
        return [*flags, image, *rest[1:]]

    def _copy_word(self, word: str) -> str:
        source = word.removeprefix(_FROM_FLAG).strip("\"'")
        image = self._image(source) if word.startswith(_FROM_FLAG) and not source.isdigit() else None
        return _FROM_FLAG + image if image else word

    def _image(self, name: str) -> str | None:
        return None if name.lower() in self._stages else self._replace(name)

    def _expanded(self, word: str) -> str:
        def value_of(match: re.Match[str]) -> str:
            plain, braced, colon, operator, other = match.groups()
            value = self._variables.get(plain or braced)
            is_set = bool(value) if colon else value is not None
            if operator == "+":
                return self._expanded(other) if is_set else ""
            return self._expanded(other) if operator == "-" and not is_set else value or ""

        return _VARIABLE.sub(value_of, re.sub("[\"']", "", word))
