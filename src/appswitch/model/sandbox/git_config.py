"""Reads the few settings of a git-config(1) file that name other files, and removes those that hold credentials."""

_ESCAPES = {"n": "\n", "t": "\t", "b": "\b"}
#: The names of settings that hold a secret, and parts of such names. Any extra header may be one that logs in.
_SECRET_NAMES = ("pass", "pat", "smtppass", "extraheader")
_SECRET_NAME_PARTS = ("token", "password", "passwd", "secret", "apikey", "api-key", "accesskey")
#: A secret follows these in the command of an alias or of a credential helper.
_SECRET_LABELS = (
    *("password=", "token=", "token:", "secret=", "api_key="),
    *("bearer ", "authorization: basic ", "authorization: token "),
)
#: The tokens of GitHub and GitLab start like this, and have at least so many characters.
_TOKEN_PREFIXES = ("ghp_", "gho_", "ghu_", "ghs_", "github_pat_", "glpat-")
_MIN_TOKEN_LENGTH = 24
#: A setting with such a value only turns something on or off, as `hooks.scanSecrets` might.
_BOOLEANS = ("true", "false", "yes", "no", "on", "off", "1", "0")
#: The values of git-secrets are patterns, such as `password=.+`, without which its hook would accept any commit.
_PATTERN_SECTION = "secrets"
#: Without one of these commands, git would silently commit something else. So a command that fails takes its place.
_DECISIVE_COMMANDS = ("filter.clean", "filter.smudge", "filter.process", "merge.driver", "hook.command")
_FAILING_COMMAND = (
    '"echo appswitch: this command seems to have a credential, so the sandbox lacks it: '
    'to pass it, give --read with its file of git settings >&2; false"'
)
#: git has no limit of its own. This one leaves room for some 300,000 branches.
MAX_SIZE = 32 << 20


def values(text: str, *keys: str) -> list[str]:
    """Return all values of these keys, each given as `section.name` in lower case. Subsections are ignored."""
    found = []
    section = ""
    for line in text.removeprefix("\ufeff").replace("\\\n", "").split("\n"):
        line = line.strip()
        if line.startswith("["):
            header, line = _split_header(line)
            section = _section_of(header)
        name, has_value, value = line.partition("=")
        if has_value and f"{section}.{name.strip().lower()}" in keys:
            found.append(_unquote(value.strip()))
    return [value for value in found if value and "\0" not in value]


def without_credentials(text: str) -> str:
    """Return the file without its tokens, passwords and extra headers, also in comments. All else stays as it is."""
    kept = []
    section = ""
    for line in map(_without_logins, _logical_lines(text)):
        setting = line.removeprefix("\ufeff").strip()
        header = ""
        if setting.startswith("["):
            header, setting = _split_header(setting)
            section = _section_of(header)
        if not _is_secret(section, setting):
            kept.append(line)
            continue
        if header:
            kept.append(f"[{header}]\n")
        name = setting.partition("=")[0].strip().lower()
        if f"{section}.{name}" in _DECISIVE_COMMANDS:
            kept.append(f"{name} = {_FAILING_COMMAND}\n")
            if section == "filter":  # git ignores the failure of any other filter
                kept.append("required = true\n")
    return "".join(kept)


def _logical_lines(text: str) -> list[str]:
    """Split the text after each newline that no backslash continues."""
    lines = [""]
    for line in text.split("\n"):
        whole = lines[-1] + line
        backslashes = len(whole.rstrip("\r")) - len(whole.rstrip("\r").rstrip("\\"))
        lines[-1] = f"{whole}\n"
        if backslashes % 2 == 0 or whole.lstrip().startswith(("#", ";")):
            lines.append("")
    lines = list(filter(None, lines))
    lines[-1] = lines[-1].removesuffix("\n")  # the loop has added one after the text's end
    return lines


def _without_logins(line: str) -> str:
    """Remove the user and the password from each URL. Over HTTP, the user's name alone may be a token."""
    result, *urls = line.split("://")
    for url in urls:
        authority = url.partition("/")[0].replace('"', " ").partition(" ")[0]
        login = authority.rpartition("@")[0]
        is_secret = ":" in login or (login and result.lower().endswith(("http", "https")))
        result += "://" + (url[len(login) + 1 :] if is_secret else url)
    name, _, value = result.partition("=")
    if name.strip().lower().endswith("proxy") and "@" in value and not urls:  # a proxy needs no scheme
        quote = '"' if value.strip().startswith('"') else ""
        return f"{name}= {quote}{value.rpartition('@')[2]}"
    return result


def _is_secret(section: str, setting: str) -> bool:
    text = setting.lstrip("#; \t").lower()
    name, _, value = (part.strip() for part in text.partition("="))
    if value in _BOOLEANS:
        return False
    if name in _SECRET_NAMES or any(part in name for part in _SECRET_NAME_PARTS):
        return True
    return _has_token(text) or (section != _PATTERN_SECTION and _has_labelled_secret(text))


def _has_labelled_secret(text: str) -> bool:
    following = [rest for label in _SECRET_LABELS for rest in text.split(label)[1:]]
    if "curl " in text:
        logins = (rest.partition(" ")[0] for option in (" -u ", " --user ") for rest in text.split(option)[1:])
        following += [login.partition(":")[2] for login in logins]
    return any(rest.lstrip("\\\"' ")[:1] not in ("$", "`", "") for rest in following)  # not a variable


def _has_token(text: str) -> bool:
    if not any(prefix in text for prefix in _TOKEN_PREFIXES):
        return False
    words = "".join(character if character.isalnum() or character in "_-" else " " for character in text).split()
    return any(word.startswith(_TOKEN_PREFIXES) and len(word) >= _MIN_TOKEN_LENGTH for word in words)


def with_absolute_conditions(text: str, home: str) -> str:
    """Return the text with this folder in the place of the tilde in each condition of `includeIf`."""
    escaped = home.replace("\\", "\\\\").replace('"', '\\"')
    for keyword in ("gitdir", "gitdir/i"):
        text = text.replace(f'"{keyword}:~/', f'"{keyword}:{escaped}/')
    return text


def _section_of(header: str) -> str:
    return header.replace(".", " ").partition(" ")[0].lower()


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
