"""Tools from their real installers work in an ordinary user's sandbox. This needs root, micromamba and npm's registry.

Homebrew, Volta, SDKMAN and Cursor's agent have no such package. tests/system/sandbox/installations.toml imitates them.
"""

import contextlib
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from support.modes import ORDINARY
from support.needs import need
from support.offline import host_network
from system.sandbox.conftest import own_switch
from system.sandbox.laptop import Laptop

__all__ = ["own_switch"]

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200)]
SOURCES = Path(__file__).with_name("src")
SYSTEM_PATH = "/usr/bin:/bin"


def install(folder, *command, **variables):
    """Run an installer with the machine's network and settings, and give the folder that it fills to the user."""
    with host_network():
        subprocess.run(list(map(str, command)), env=os.environ | variables, cwd=folder.parent, check=True)
    subprocess.run(["chown", "-hR", f"{ORDINARY.uid}:{ORDINARY.gid}", folder], check=True)


@pytest.fixture(scope="module")
def conda(own_switch):
    prefix = own_switch.work / "conda"
    packages = ("conda", "pre-commit", "ruby", "maven", "nodejs")
    install(prefix, "micromamba", "create", "-qy", "--always-copy", "-p", prefix, "-c", "conda-forge", *packages)
    return prefix


@pytest.fixture
def laptop(own_switch, python, conda):
    with contextlib.closing(Laptop(own_switch, python)) as made:
        made.env |= {"PATH": f"{conda}/bin:{SYSTEM_PATH}", "CONDA_PREFIX": str(conda)}
        yield made


def put_on_path(laptop, folder):
    laptop.env["PATH"] = f"{folder}:{laptop.env['PATH']}"


def npm_install(laptop, package):
    prefix = laptop.home / "npm"
    install(prefix, "npm", "install", "--global", "--prefix", prefix, package, PATH=laptop.env["PATH"])
    put_on_path(laptop, prefix / "bin")


def test_conda_lists_its_packages_and_trusts_certificates(laptop, conda):
    laptop.native("conda env config vars set TOKEN=hunter2; grep -r hunter2 $CONDA_PREFIX/conda-meta")
    assert "pre-commit" in laptop.run("conda list").stdout
    laptop.run("python -c 'import ssl; assert ssl.create_default_context().get_ca_certs()'")
    assert laptop.run("grep -r hunter2 $CONDA_PREFIX/conda-meta || true").stdout == ""
    assert laptop.run(f"conda run -p {conda} echo activated").stdout.strip() == "activated"


@pytest.mark.parametrize("installer", ["conda", "sdkman"])
def test_maven_runs_without_its_settings(laptop, conda, installer):
    maven = conda / "opt/maven"
    if installer == "sdkman":  # which only unpacks Maven's archive there
        maven = shutil.copytree(maven, laptop.home / ".sdkman/candidates/maven/3")
        put_on_path(laptop, laptop.link(maven.with_name("current"), "3") / "bin")
    names = "<groupId>test</groupId><artifactId>shop</artifactId><version>1</version><packaging>pom</packaging>"
    laptop.file(laptop.project / "pom.xml", f"<project><modelVersion>4.0.0</modelVersion>{names}</project>")
    script = f"test ! -e {maven}/conf/settings.xml; mvn --offline -Dmaven.repo.local=$HOME/.m2 validate"
    assert "BUILD SUCCESS" in laptop.run(script).stdout


@pytest.mark.parametrize("version", [10, 11, 12])
def test_global_commands_of_pnpm_run_without_its_store(laptop, version):
    npm_install(laptop, f"pnpm@{version}")
    home = laptop.folder(laptop.home / ".local/share/pnpm")
    put_on_path(laptop, home if version == 10 else home / "bin")
    install(home, "pnpm", "add", "--global", "which@4", PNPM_HOME=str(home), PATH=laptop.env["PATH"])
    [files] = home.glob("store/*/files")
    assert laptop.run(f"test ! -e {files}; node-which env").stdout == "/usr/bin/env\n"


def test_pnpm_adds_to_an_installed_project_as_documented(laptop):
    npm_install(laptop, "pnpm@12")
    for name in ("one", "two"):
        laptop.file(laptop.project / "package/package.json", f'{{"name": "{name}", "version": "1.0.0"}}')
        laptop.native(f"tar czf {name}.tgz package")
    laptop.native("echo {} > package.json; pnpm add --offline ./one.tgz")
    store = laptop.home / ".local/share/pnpm/store"
    options = ("--write", store, "--pass-env", "pnpm_config_store_dir")
    laptop.run("pnpm add --offline ./two.tgz", *options, env={"pnpm_config_store_dir": str(store)})
    assert (laptop.project / "node_modules/two").exists()


def test_a_users_gem_runs(laptop):
    source = laptop.file(laptop.home / "hello/bin/hello", "puts 'hello'\n", 0o755).parents[1]
    fields = "it.summary = 'Greets'; it.authors = ['Test']; it.executables = ['hello']"
    laptop.file(source / "hello.gemspec", f"Gem::Specification.new('hello', '1') {{ |it| {fields} }}")
    laptop.native("gem build; gem install --norc --local --user-install hello-1.gem", cwd=source)
    put_on_path(laptop, laptop.native("ruby -e 'print Gem.user_dir'") + "/bin")
    assert laptop.run("hello").stdout == "hello\n"


def test_playwright_finds_its_browser(laptop):
    """Playwright downloads its browsers from no registry, so a script in their place starts Debian's."""
    install(laptop.project, "npm", "install", "--prefix", laptop.project, "playwright-core", PATH=laptop.env["PATH"])
    browser = Path(laptop.native("""node -p 'require("playwright-core").chromium.executablePath()'""").strip())
    laptop.script(browser, f'exec {need("chromium")} "$@"')
    laptop.file(browser.parents[1] / "INSTALLATION_COMPLETE")
    shutil.copy(SOURCES / "browse.js", laptop.project)
    assert laptop.run("node browse.js").stdout == "42\n"


def test_pre_commit_runs_an_installed_hook_while_changes_are_unstaged(laptop):
    laptop.native((SOURCES / "pre_commit_projects.sh").read_text())
    commit = "echo new | tee staged unstaged; git add staged; git commit -qm partial"
    done = laptop.run(f"{commit}; grep -rl hunter2 ~ {laptop.home} || true")
    assert done.stdout == "new\n"
    assert "the hook ran" in done.stderr
    assert laptop.native("git status --short") == " M unstaged\n"


def test_a_terminal_that_only_the_user_has_is_known(laptop):
    laptop.env["PATH"] = SYSTEM_PATH
    laptop.file(laptop.project / "entry", "own|own terminal,\n\tcolors#42,\n")
    laptop.native("tic -o ~/.terminfo entry")
    assert laptop.run("tput colors", env={"TERM": "own"}).stdout == "42\n"
