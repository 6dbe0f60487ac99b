"""Each reader of a user's text file takes only UTF-8, and says so."""

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from appswitch.app.file import reading
from appswitch.cli.commands import container, trust
from appswitch.cli.commands.policy.command import _read_policy
from appswitch.cli.parsing import options
from appswitch.cli.profiles import files as profiles
from appswitch.cli.settings import file as settings_file
from appswitch.control.errors import SwitchError
from appswitch.launch import allow_list_file, password_file
from appswitch.util.text import saved_text


def engine_settings(engine: str) -> Callable[[str], object]:
    command = container.COMMAND
    return lambda path: command.main(options.read(command, ["uninstall", engine, "--dry-run", "--config", path]))


READERS: dict[str, Callable[[str], object]] = {
    "settings": lambda path: settings_file.decode(path, Path(path).read_bytes()),
    "policy": _read_policy,
    "profile": profiles.read,
    "application": lambda path: reading.read_text(Path(path)),
    "allow list": lambda path: allow_list_file.expand([f"@{path}"]),
    "password": lambda path: password_file.read(path, may_wait=False),
    "authority": trust._read_authority,
    "docker": engine_settings("docker"),
    "containerd": engine_settings("containerd"),
}


@pytest.mark.parametrize("reader", READERS)
def test_another_encoding_is_refused_with_the_name_of_the_file_and_the_remedy(tmp_path: Path, reader: str) -> None:
    path = tmp_path / "saved.txt"
    samples = [("# Büro\n", "latin-1"), *(("# office\n", name) for name in ("utf-16", "utf-16-le", "utf-16-be"))]
    for text, encoding in samples:
        path.write_text(text, encoding=encoding)
        with pytest.raises((SwitchError, ValueError)) as refusal:
            READERS[reader](str(path))
        assert re.search(r"saved\.txt.*save (it|the file) as UTF-8", str(refusal.value)), encoding


@pytest.mark.parametrize("data", [b"a\nb\n\xfc", b"\xef\xbb\xbfa\nb\n\xfc", b"a\nb\nc\0"])
def test_the_error_names_the_line(data: bytes) -> None:
    with pytest.raises(saved_text.NotText, match="line 3 "):
        saved_text.decode(data)


def test_joined_files_lose_each_byte_order_mark() -> None:
    assert saved_text.decode("A=1\r\n".encode("utf-8-sig") + "B=2\n".encode("utf-8-sig")) == "A=1\r\nB=2\n"
