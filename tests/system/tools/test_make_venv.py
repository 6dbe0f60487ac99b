"""`make venv` takes the interpreter that PYTHON names; stand-ins for interpreters write down what is asked of them."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.tooling

CHECKOUT = Path(__file__).parents[3]
NEEDED = (
    ".python-version",
    "Makefile",
    "pyproject.toml",
    "tools/debian-packages.sh",
    "tools/venv.sh",
    *(file.relative_to(CHECKOUT) for file in CHECKOUT.glob("tools/make/*.mk")),
)
#: Makes a virtual environment that is a link to itself, and installs nothing; locked versions may be gone.
INTERPRETER = f"""#!/bin/sh
case "$*" in
  *base_prefix*) echo "$(dirname "$(readlink -f "$0")")" ;;
  "-m venv "*) mkdir -p "$3/bin" && ln -s "$(readlink -f "$0")" "$3/bin/python" ;;
  "-m pip "*--constraint*) ! grep gone requirements-dev.txt ;;
  "-m pip "*) echo "$*" >>asked ;;
  *"print(sys.executable)") readlink -f "$0" ;;
  "-m "* | tools/build_*) ;;
  *) exec {sys.executable} "$@" ;;
esac
"""


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    for name in NEEDED:
        target = tmp_path / "checkout" / name
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(CHECKOUT / name, target)
    for name in ("one", "other"):
        interpreter = tmp_path / name / "python3"
        interpreter.parent.mkdir()
        interpreter.write_text(INTERPRETER)
        interpreter.chmod(0o755)
    return tmp_path / "checkout"


def make(checkout: Path, python: str | Path, status: int = 0, target: str = "venv") -> str:
    home = checkout.parent
    environment = {"PATH": f"{os.environ['PATH']}:{home}/a folder/bin", "HOME": str(home), "PYTHON": str(python)}
    done = subprocess.run(["make", target], cwd=checkout, env=environment, capture_output=True, text=True)
    assert done.returncode == status, done
    return done.stderr


def test_the_interpreter_is_the_one_that_is_named(checkout: Path) -> None:
    one, other = (checkout.parent / name / "python3" for name in ("one", "other"))
    used = checkout / ".venv/bin/python"
    assert f"Making .venv with {one}\n" in make(checkout, one)
    assert used.resolve() == one
    assert make(checkout, one) == "", "it is there"
    assert f"Making .venv with {other}\n" in make(checkout, other)
    assert used.resolve() == other
    assert "PYTHON=/bin/false is not Python 3.15 or later." in make(checkout, "/bin/false", status=2)
    assert make(checkout, "") == ""
    assert used.resolve() == other, "it is kept"


def test_the_version_of_the_project_comes_before_the_distributions(checkout: Path) -> None:
    one, folder = checkout.parent / "one/python3", checkout.parent / "a folder/bin"
    folder.mkdir(parents=True)
    (folder / "python3.99").symlink_to(one)
    (checkout / ".python-version").write_bytes(b"3.99\r\n")
    make(checkout, "")
    assert (checkout / ".venv/bin/python").resolve() == one


def make_without_python(checkout: Path, target: str) -> subprocess.CompletedProcess[str]:
    """Run make where every Python is too old, and where installing a Debian package only leaves a file."""
    script = checkout / "tools/venv.sh"
    script.write_text(script.read_text().replace("sys.exit(sys.version_info < (3, 15))", "sys.exit(1)"))
    (checkout / "tools/debian-packages.sh").write_text("#!/bin/sh\ntouch installed\n")
    environment = {"PATH": f"{checkout.parent}/bin:/usr/bin:/bin"}
    return subprocess.run(["make", target], cwd=checkout, env=environment, capture_output=True, text=True)


@pytest.mark.parametrize("target", ["venv", "demo", "test", "packages"])
def test_without_python_one_line_says_how_to_get_it(checkout: Path, target: str) -> None:
    done = make_without_python(checkout, target)
    advice, _ = done.stderr.splitlines()  # make names the target that has failed
    assert advice.startswith("AppSwitch needs Python 3.15: install uv ")
    assert (done.returncode, done.stdout) == (2, "")
    assert not (checkout / "installed").exists()


def test_uv_installs_a_missing_python(checkout: Path) -> None:
    one, uv = checkout.parent / "one/python3", checkout.parent / "bin/uv"
    uv.parent.mkdir()
    uv.write_text(f'#!/bin/sh\nif [ "$2" = install ]; then echo "$*" >uv-did; else test -e uv-did && echo {one}; fi\n')
    uv.chmod(0o755)
    assert make_without_python(checkout, "venv").returncode == 0
    assert (checkout / "uv-did").read_text().endswith(" 3.15\n")
    assert (checkout / ".venv/bin/python").resolve() == one


def test_an_unavailable_locked_version_does_not_stop_the_install(checkout: Path) -> None:
    one, lock = checkout.parent / "one/python3", checkout / "requirements-dev.txt"
    lock.write_text("some==1\n")
    assert "make lock" not in make(checkout, one)
    lock.write_text("some==2  # gone\n")
    assert "make lock" in make(checkout, one), "a new lock is noticed"


@pytest.mark.parametrize("form", ["~/one/python3", "../one/python3", "env ../one/python3", "3.99", "../a folder"])
def test_the_forms_of_naming_an_interpreter(checkout: Path, form: str) -> None:
    one, folder = checkout.parent / "one/python3", checkout.parent / "a folder/bin"
    folder.mkdir(parents=True)
    for name in ("python3", "python3.99"):
        (folder / name).symlink_to(one)
    make(checkout, form)
    assert (checkout / ".venv/bin/python").resolve() == one
    assert make(checkout, form) == "", "it is there"


def test_the_tools_for_development_come_when_they_are_needed(checkout: Path) -> None:
    make(checkout, checkout.parent / "one/python3")
    for _ in range(2):
        make(checkout, "", target="step.dev")
    project, tools = (checkout / "asked").read_text().splitlines()
    assert project.endswith(" --editable .")
    assert " pytest>=" in tools
    assert "--editable" not in tools, "the project is not compiled a second time"
