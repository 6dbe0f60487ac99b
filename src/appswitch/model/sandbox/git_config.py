"""Reads the few settings of a git-config(1) file that name other files or hold credentials."""

_ESCAPES = {"n": "\n", "t": "\t", "b": "\b"}
_SECRETS = ("github.token", "github.oauth-token", "gitlab.token", "sendemail.smtppass", "imap.pass")


def values(text: str, *keys: str) -> list[str]:
    """Return all values of these keys, each given as `section.name` in lower case. Subsections are ignored."""
    found = []
    section = ""
    for line in text.removeprefix("\ufeff").replace("\\\n", "").split("\n"):
        line = line.strip()
        if line.startswith("["):
            header, line = _split_header(line)
            section = header.replace(".", " ").partition(" ")[0].lower()
        name, has_value, value = line.partition("=")
        if has_value and f"{section}.{name.strip().lower()}" in keys:
            found.append(_unquote(value.strip()))
    return [value for value in found if value and "\0" not in value]


def has_credentials(text: str) -> bool:
    """Return whether the file has a token or a password in one of the usual places: a setting, a header or a URL."""
    if values(text, *_SECRETS) or any("authorization" in each.lower() for each in values(text, "http.extraheader")):
        return True
    for word in text.split():
        user = word.partition("://")[2].partition("/")[0].rpartition("@")[0]
        if ":" in user or user.startswith(("ghp_", "github_pat_")):
            return True
    return False


def with_absolute_conditions(text: str, home: str) -> str:
    """Return the text with this folder in the place of the tilde in each condition of `includeIf`."""
    escaped = home.replace("\\", "\\\\").replace('"', '\\"')
    for keyword in ("gitdir", "gitdir/i"):
        text = text.replace(f'"{keyword}:~/', f'"{keyword}:{escaped}/')
    return text


def _split_header(line: str) -> tuple[str, str]:
    """Return the text between the brackets, and the rest of the line. A quoted subsection may contain a bracket."""
    end = line.find('"]') + 1 if '"' in line.partition("]")[0] else line.find("]")
    return line[1:end], line[end + 1 :].strip()


def _unquote(text: str) -> str:
    """Remove quotes, escapes and a comment from a value."""
    result = ""
    spaces = ""
    is_quoted = False
    characters = iter(text)
    for character in characters:
        if not is_quoted and character in "#;":
            break
        if not is_quoted and character.isspace():
            spaces += character
            continue
        result += spaces
        spaces = ""
        if character == '"':
            is_quoted = not is_quoted
        elif character == "\\":
            escaped = next(characters, "")
            result += _ESCAPES.get(escaped, escaped)
        else:
            result += character
    return result
