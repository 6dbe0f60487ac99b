"""Deploys of release folders behind a `current` link."""

import os

import pytest

from system.app.fixtures import folder_on, own_host

__all__ = ["folder_on", "own_host"]

pytestmark = pytest.mark.slow
FILES = {
    "app.toml": 'name = "NAME"\n[web]\nrun = "python3 -m http.server 8000"\n',
    "Procfile": "web: python3 -m http.server $PORT\n",
}


def site(host, folder_on, name, file="app.toml"):
    """Return a folder whose commands run in `current`, which leads to the release `one`."""
    folder = folder_on(host, name)
    for release in ("one", "two"):
        (folder.path / "releases" / release).mkdir(parents=True)
        host.mode.program_owner.give(folder.path / "releases" / release)
        folder.write(f"releases/{release}/{file}", FILES[file].replace("NAME", name))
    folder.path /= "current"
    link(folder, "one")
    return folder


def link(folder, release):
    folder.path.unlink(missing_ok=True)
    folder.path.symlink_to(f"releases/{release}")


def running_release(folder):
    [program] = folder.switch.ask("ps")
    return os.path.basename(os.readlink(f"/proc/{program['pid']}/cwd"))


@pytest.mark.extended
@pytest.mark.parametrize("options", [[], ["--sandbox"]], ids=["plain", "sandboxed"])
def test_a_new_release_replaces_the_parts_of_the_same_copy(own_host, folder_on, options):
    shop = site(own_host, folder_on, f"shop{len(options)}")
    shop.app("up", "-d", *options)
    runner = shop.runner()
    link(shop, "two")
    shop.app("up", "-d")
    assert (running_release(shop), shop.runner()) == ("two", runner)
    shop.app("run", "--", "test", "-e", "../one/app.toml", status=len(options))


@pytest.mark.extended
@pytest.mark.parametrize("file", FILES)
def test_a_copy_that_is_older_than_the_link_is_found(own_host, folder_on, file):
    shop = site(own_host, folder_on, file[:3].lower(), file)
    units = ("export", "systemd", "--as", "site", "--to", str(shop.path.with_name("units")))
    current = shop.path
    current.unlink()
    shop.path = current.with_name("releases") / "one"
    shop.app("up", "-d")
    shop.app(*units)
    shop.path = current
    link(shop, "one")
    pid = shop.ps()["web"]["pid"]
    link(shop, "two")
    assert shop.ps()["web"]["pid"] == pid
    assert "follows the `current` link from now on" in shop.app("restart").stderr
    assert running_release(shop) == "two"
    shop.app(*units)
    assert f"--file {shop.path / file} " in (shop.path.with_name("units") / "site-web.service").read_text()


@pytest.mark.security
def test_a_singleton_never_leaves_its_files_behind(own_host, folder_on):
    shop = site(own_host, folder_on, "depot")
    file = '[db]\nrun = "sleep 600"\nready = "start"\nsingleton = true\n'
    for release in ("one", "two"):
        shop.write(f"../{release}/app.toml", file)
    shop.app("up", "-d")
    pid = shop.ps()["db"]["pid"]
    link(shop, "two")
    assert "the singleton db would start in" in shop.app("up", "-d", status=1).stderr
    assert "its unit would start" in shop.app("export", "systemd", "--to", "../units", status=1).stderr
    assert shop.ps()["db"]["pid"] == pid
    shop.app("down")
    assert "the singleton db would start in" in shop.app("restart", status=1).stderr

    shop.write("app.toml", f'{file}dir = "."\n')
    shop.app("up", "-d")
    assert running_release(shop) == "two"
    shop.app("down")
