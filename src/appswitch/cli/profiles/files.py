"""Finds and reads the files of profiles."""

import os
import tomllib
from collections.abc import Callable
from typing import Any

from appswitch.control.errors import SwitchError
from appswitch.linux.isolation import untrusted
from appswitch.model.options import profile
from appswitch.model.sandbox.user_folders import UserFolders
from appswitch.util.text import saved_text, toml_errors, toml_limits

EXAMPLES = f"{os.path.dirname(__file__)}/examples"
MAX_FILE_SIZE = 1 << 20
_SUFFIX = ".toml"


def user_folders() -> UserFolders:
    """Return the folders of the user who runs this command. Raises SwitchError if they would be relative."""
    folders = UserFolders(os.environ, os.path.expanduser("~"))
    if not os.path.isabs(folders.profiles):  # the project's files would choose the profile
        raise SwitchError("your profiles cannot be found without a home folder: set HOME to an absolute path")
    return folders


def names_in(folder: str) -> list[str]:
    """Return the sorted names of the profiles in a folder, which need not exist."""
    try:
        return sorted(name.removesuffix(_SUFFIX) for name in os.listdir(folder) if name.endswith(_SUFFIX))
    except OSError:
        return []


def path_in(folder: str, name: str) -> str:
    """Return the path that a profile has in a folder. Raises SwitchError if the name is invalid."""
    if not profile.NAME.fullmatch(name):
        raise SwitchError(
            f"{name[:80]!r} is not the name of a profile: give NAME for {folder}/NAME{_SUFFIX}, with up to 63 letters, "
            "digits, dots, dashes and underscores"
        )
    return f"{folder}/{name}{_SUFFIX}"


def find(name: str) -> str:
    """Return the path of one of the user's profiles. Raises SwitchError if there is no such profile."""
    folder = user_folders().profiles
    if os.path.lexists(path := path_in(folder, name)):
        return path
    examples = names_in(EXAMPLES)
    if name not in examples and (existing := names_in(folder)):
        hint = f" (did you mean {profile.nearest(name, existing)}?): see `appswitch profile list`"
    else:
        hint = f": write it, or copy an example with `appswitch profile add {profile.nearest(name, examples)}`"
    raise SwitchError(f"there is no profile {path}{hint}")


def _read_own(path: str, max_size: int) -> bytes:
    if not os.path.isfile(path):
        raise SwitchError(f"the profile {path} is not a regular file, or a link to one: replace it")
    with open(path, "rb", opener=untrusted.open_file) as file:
        return file.read(max_size)


def read(path: str, read_bytes: Callable[[str, int], bytes] = _read_own) -> dict[str, Any]:
    """Return the document in a profile's file. `read_bytes` takes its path and a maximum size. Raises SwitchError."""
    try:
        data = read_bytes(path, MAX_FILE_SIZE + 1)
        if len(data) > MAX_FILE_SIZE:
            raise SwitchError(f"the profile {path} exceeds {MAX_FILE_SIZE >> 20} MiB: move long lists to an @FILE")
        text = saved_text.decode(data).replace("\r\n", "\n").replace("\r", "\n")
        toml_limits.check_limits(text)
        return tomllib.loads(text)
    except OSError as error:
        raise SwitchError(f"cannot read the profile {path} ({error.strerror}): check its permissions") from None
    except saved_text.NotText as error:
        raise SwitchError(f"cannot read the profile {path} ({error}): save it as UTF-8") from None
    except RecursionError:
        raise SwitchError(f"the profile {path} nests its values too deeply: use plain lists") from None
    except tomllib.TOMLDecodeError as error:
        example = 'write options as in sandbox = true and pass-env = ["API_KEY"]'
        hint = toml_errors.character_hint(text, str(error)) or example
        raise SwitchError(f"the profile {path} is not valid TOML: {error}; {hint}") from None
    except ValueError as error:
        raise SwitchError(f"the profile {path} is not valid TOML: {error}") from None
