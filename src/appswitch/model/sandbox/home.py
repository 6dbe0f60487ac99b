"""Decides what a sandbox's home folder contains: a login script, and in a lasting home, links to the user's tools.

A lasting home keeps its own path, and $HOME names it. What the sandbox shows of the real home stays where it
is, so nothing is ever mounted inside a folder that the program can rearrange.
"""

from appswitch.model.sandbox.layout import contains

#: These variables are unset with a lasting home, so that programs use its folders, which are given here.
XDG_FOLDERS = {
    "XDG_CACHE_HOME": ".cache",
    "XDG_CONFIG_HOME": ".config",
    "XDG_DATA_HOME": ".local/share",
    "XDG_STATE_HOME": ".local/state",
}
#: Installers put commands into these folders. A lasting home has its own, with a link to each of the user's commands.
COMMAND_FOLDERS = (".local/bin", ".cargo/bin", "go/bin")
LOGIN_SCRIPT = ".profile"
#: The file in a program's private directory that is mounted over /etc/passwd, and names the lasting home.
PASSWD_COPY = "home-passwd"
#: Tools keep packages in these folders of the home, and some people also keep projects there.
_VISIBLE_TOOL_FOLDERS = ("go", "perl5", "R", "sdk")
_PASSWD_FIELDS, _PASSWD_UID, _PASSWD_HOME = 7, 2, 5


def login_script(search_path: str) -> str:
    """Return a ~/.profile that restores PATH in a login shell, where Debian's /etc/profile resets it."""
    word = quoted(search_path)
    return f'case ":$PATH:" in\n*:{word}:*) ;;\n*) export PATH={word}"${{PATH:+:$PATH}}" ;;\nesac\n'


def lasting_login_script(real_home: str) -> str:
    """Return the first ~/.profile of a lasting home. It belongs to the program, so it cannot hold today's PATH."""
    script = quoted(f"{real_home}/{LOGIN_SCRIPT}")
    return f"# In a sandbox of AppSwitch, this restores your PATH.\nif [ -r {script} ]; then . {script}; fi\n"


def with_own_commands(search_path: str, home: str, lasting_home: str) -> str:
    """Return a PATH in which each of the user's `COMMAND_FOLDERS` follows that of the lasting home."""
    if ":" in lasting_home:  # the format cannot express it
        return search_path
    own_folders = {f"{home}/{name}": f"{lasting_home}/{name}" for name in COMMAND_FOLDERS}
    folders = []
    for folder in search_path.split(":"):
        if own := own_folders.get(folder.rstrip("/")):
            folders.append(own)
        folders.append(folder)
    return ":".join(folders)


def is_used_by_tools(folder: str, home: str) -> bool:
    """Return whether programs expect to write to this folder of the home, as they do to ~/.config."""
    name = folder.removeprefix(f"{home}/")
    return name.startswith(".") or name in _VISIBLE_TOOL_FOLDERS


def links(shown: list[str], places: dict[str, str], lasting_home: str) -> dict[str, str]:
    """Return the links that a lasting home needs, by their paths in it.

    `shown` has the paths that the sandbox shows. `places` has the real folder for the home folder itself, which is "",
    and for each folder in it that the user keeps elsewhere.
    """
    wanted = {}
    for place, folder in sorted(places.items()):
        for path in shown:
            if contains(folder, path) and not contains(path, lasting_home) and not contains(lasting_home, path):
                wanted[(place + path[len(folder) :]).lstrip("/")] = path
    outermost: dict[str, str] = {}
    for name in sorted(wanted.keys() - {"", LOGIN_SCRIPT}):
        parts = name.split("/")
        if not any("/".join(parts[:depth]) in outermost for depth in range(1, len(parts))):
            outermost[name] = wanted[name]
    return outermost


def with_home(passwd: str, uid: int, home: str) -> str:
    """Return the text of /etc/passwd with another home folder for one user. Java and ssh take it from there."""
    if ":" in home or "\n" in home:  # the format cannot express it
        return passwd
    accounts = [line.split(":") for line in passwd.split("\n")]
    for fields in accounts:
        if len(fields) == _PASSWD_FIELDS and fields[_PASSWD_UID] == str(uid):
            fields[_PASSWD_HOME] = home
    return "\n".join(":".join(fields) for fields in accounts)


def home_in(passwd: str, uid: int) -> str:
    """Return a user's home folder according to the text of /etc/passwd, or "" if the user is not listed."""
    for fields in (line.split(":") for line in passwd.split("\n")):
        if len(fields) == _PASSWD_FIELDS and fields[_PASSWD_UID] == str(uid):
            return fields[_PASSWD_HOME]
    return ""


def quoted(text: str) -> str:
    """Return the text as one word for a shell."""
    return "'" + text.replace("'", "'\\''") + "'"  # `shlex` is slow to import
