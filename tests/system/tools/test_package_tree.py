"""The check that stops `make packages` if the tree would use a file that a user might create."""

import subprocess
from pathlib import Path

import pytest
from packages import tree

from support.needs import need

pytestmark = pytest.mark.tooling


def link(path: Path, *flags: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    subprocess.run([need("gcc"), "-shared", "-o", path, "-xc", "/dev/null", "-Wl,--no-as-needed", *flags], check=True)


@pytest.mark.parametrize("tags", ["--enable-new-dtags", "--disable-new-dtags"])
@pytest.mark.parametrize("folder", ["/tmp/lib", "$ORIGIN/../..", "lib"])
def test_libraries_are_searched_only_in_the_tree(tmp_path: Path, tags: str, folder: str) -> None:
    library = tmp_path / "lib/libone.so"
    link(library, f"-Wl,{tags},-rpath,$ORIGIN/../lib:{folder}")
    assert tree.problems(tmp_path, []) == [f"{library} looks for libraries in {folder!r}."]


def test_a_missing_library_is_found(tmp_path: Path) -> None:
    link(tmp_path / "libother.so")
    link(tmp_path / "tree/libone.so", f"-L{tmp_path}", "-lother")
    assert tree.problems(tmp_path, []) == []
    [problem] = tree.problems(tmp_path / "tree", [])
    assert problem.endswith("libone.so needs libother.so, which is not included.")


def test_no_file_may_name_the_folder_of_the_build(tmp_path: Path) -> None:
    (tmp_path / "data").write_bytes(b"\0/tmp/build/ssl\0")
    assert tree.problems(tmp_path, [Path("/tmp/build")]) == [f"{tmp_path}/data names the build's folder /tmp/build."]
