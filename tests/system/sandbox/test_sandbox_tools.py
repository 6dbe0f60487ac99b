"""Tools under the home folder work in a sandbox, and so do programs that build sandboxes of their own."""

import pytest

from support.needs import need

pytestmark = pytest.mark.slow


def test_tools_on_path_work_without_the_credentials_beside_them(laptop):
    home = laptop.home
    nvm = home / ".nvm/versions/node/v22.0.0"
    laptop.link(nvm / "bin/npm", "../lib/node_modules/npm/bin/npm-cli.js")
    laptop.script(nvm / "lib/node_modules/npm/bin/npm-cli.js", "echo npm")
    laptop.script(home / ".cargo/bin/rustup", "exec ~/.rustup/toolchains/stable/bin/cargo")
    laptop.link(home / ".cargo/bin/cargo", "rustup")
    laptop.script(home / ".rustup/toolchains/stable/bin/cargo", "touch ~/.cargo/.package-cache; echo cargo")
    python = laptop.script(home / ".local/share/uv/python/cpython-3.13/bin/python", "echo python")
    laptop.link(laptop.project / ".venv/bin/python", python)
    tool = home / ".local/share/uv/tools/linter"
    laptop.link(home / ".local/bin/linter", laptop.script(tool / "bin/linter", f"cat {tool}/lib/module"))
    laptop.file(tool / "lib/module", "linter\n")
    laptop.link(home / ".local/bin/own", laptop.script(home / "src/other/own.sh", "echo own"))
    secrets = [
        nvm / "etc/npmrc",
        home / ".npmrc",
        home / ".cargo/credentials.toml",
        home / ".local/share/uv/credentials/credentials.toml",
        home / ".local/share/keyrings/login.keyring",
        home / "src/other/.env",
    ]
    for secret in secrets:
        laptop.file(secret, "secret")
    laptop.link(home / ".local/bin/key", laptop.secret)
    laptop.link(home / ".cargo/lib", laptop.secret.parent)
    laptop.script(home / "script", "true")
    path = f"{nvm}/bin:{home}/.cargo/bin:{home}/.local/bin:{home}:{home}/.ssh:/usr/bin:/bin"
    script = f"npm; cargo; .venv/bin/python; linter; own; ! grep -Rs ^secret ~ {home}; ! touch ~/.cargo/bin/cargo"
    assert laptop.run(script, env={"PATH": path}).stdout.split() == ["npm", "cargo", "python", "linter", "own"]


def test_a_version_manager_rewrites_only_a_copy_of_its_shims(laptop):
    root = laptop.home / ".pyenv"
    laptop.script(root / "versions/3.13/bin/pip", "echo installed")
    shim = laptop.script(root / "shims/pip", f"{root}/versions/3.13/bin/pip && touch {root}/shims/new")
    assert laptop.run("pip; rm $(which pip)", env={"PATH": f"{root}/shims:/usr/bin:/bin"}).stdout == "installed\n"
    assert list(shim.parent.iterdir()) == [shim]


def test_the_command_itself_is_readable(laptop):
    command = laptop.script(laptop.home / "Downloads/installer", "ls ~/Downloads")
    laptop.file(command.with_name("statement.pdf"))
    done = laptop.switch.check([command], options=["--sandbox"], env=laptop.env, cwd=laptop.project, status=0)
    assert done.stdout == "installer\n"


@pytest.mark.parametrize("way", ["launcher", "ptrace"])
def test_nested_bubblewrap_works(laptop, way):
    script = f"{need('bwrap')} --unshare-all --ro-bind / / --proc /proc --dev /dev --tmpfs /tmp sh -c 'echo $$'"
    assert laptop.run(script, way=way).stdout == "2\n"


def test_chromium_works_with_its_own_sandbox(laptop):
    laptop.file(laptop.project / "page.html", "<p id=a></p><script>a.textContent = 6 * 7</script>")
    done = laptop.run(f"{need('chromium')} --headless --disable-gpu --dump-dom page.html")
    assert '<p id="a">42</p>' in done.stdout
