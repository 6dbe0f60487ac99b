"""The packages in dist/: `make check WHAT=packages`."""

import json
import re
import shlex
import shutil
import subprocess
import tarfile
import zipfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from packages import tree
from packages.python import manylinux_tag
from packages.system import VERSION

from appswitch import __version__
from appswitch.cli.main import COMMANDS
from appswitch.util.release import PREVIOUS_VERSION
from external.installed import previous, systems
from external.installed.systems import CHECKOUT, INSTALL, SOURCES, System, package
from external.programs import pages
from support.offline import host_network

SETTINGS = "/etc/appswitch/appswitch.toml"
WEB = "appswitch run --name web -- python3 -m http.server 80 >/dev/null 2>&1 &"
AS_NOBODY = "setpriv --reuid 65534 --regid 65534 --clear-groups env HOME=/srv/own APPSWITCH_RUN_DIR=/srv/own/switch"
NEXT_DEB = f"""
dpkg-deb -R /mnt/*.deb /next
sed -i 's/{VERSION}/99.0/' /next/DEBIAN/control
sed -i 's/{__version__}/99.0/' /next{tree.PREFIX / tree.SITE}/appswitch/__init__.py
dpkg-deb -Znone -b /next /next.deb
"""


@pytest.fixture(scope="module")
def without_python() -> Iterator[System]:
    with systems.running(systems.bare("bookworm")) as system:
        system(f"{INSTALL} /mnt/*.deb busybox curl; test ! -e /usr/bin/python3")
        yield system


def listing(kind: str) -> str:
    if kind == "whl":
        with zipfile.ZipFile(package(kind)) as wheel:
            return "\n".join(wheel.namelist())
    if kind == "tar.gz":
        with tarfile.open(package(kind)) as sdist:
            return "\n".join(sdist.getnames())
    command = ["dpkg-deb", "-c"] if kind == "deb" else ["rpm", "-qlp"]
    return subprocess.check_output([*command, package(kind)], text=True)


@pytest.mark.parametrize("kind", ["deb", "rpm", "whl", "tar.gz"])
def test_nothing_is_missing(kind: str) -> None:
    wanted = subprocess.check_output(["git", "ls-files", "appswitch"], cwd=CHECKOUT / "src", text=True).split()
    wanted += [f"man1/appswitch-{name}.1" for name in COMMANDS]
    wanted += ["system/appswitch.service", "user/appswitch.service", "completions/appswitch", "/_appswitch", "h.fish"]
    wanted += ["calls.h", "runc.c"] if kind == "tar.gz" else ["_core.abi3.so", "appswitch-runc", "appswitch-init"]
    wanted += ["launcher/main.c", "build_launcher.py"] if kind == "tar.gz" else ["appswitch-launcher"]
    hooks = [path.stem for path in (CHECKOUT / "native/bpf").glob("*.c")]
    wanted += [f"bpf/{name}.c" if kind == "tar.gz" else f"kernel/bin/{name}.bpf" for name in hooks]
    found = listing(kind)
    assert [name for name in wanted if name not in found] == []


@pytest.mark.parametrize("kind", ["deb", "rpm"])
def test_a_system_package_has_its_launcher_only_in_libexec(kind: str) -> None:
    assert "libexec/appswitch/appswitch-launcher" in listing(kind)
    assert "launch/bin" not in listing(kind)


def test_lintian_finds_no_errors() -> None:
    with host_network():
        subprocess.run([CHECKOUT / "tools/debian-packages.sh", "lintian"], check=True)
    done = subprocess.run(["lintian", "--fail-on", "error", package("deb")], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_licence_of_the_static_libc_is_named() -> None:
    assert subprocess.check_output(["dpkg-deb", "-f", package("deb"), "Built-Using"]).startswith(b"glibc (= 2.")
    copyright_file = 'dpkg-deb --fsys-tarfile "$0" | tar -xO ./usr/share/doc/appswitch/copyright'
    assert b"LGPL-2.1" in subprocess.check_output(["sh", "-c", copyright_file, package("deb")])
    assert b"LGPL-2.1" in subprocess.check_output(["rpm", "-qp", "--qf", "%{LICENSE}", package("rpm")])
    assert "doc/appswitch/copyright" in listing("whl")


def test_the_licence_of_the_epoll_reader_is_named() -> None:
    copyright_file = 'dpkg-deb --fsys-tarfile "$0" | tar -xO ./usr/share/doc/appswitch/copyright'
    assert b"License: Expat or GPL-2" in subprocess.check_output(["sh", "-c", copyright_file, package("deb")])
    assert b"(MIT OR GPL-2.0-only)" in subprocess.check_output(["rpm", "-qp", "--qf", "%{LICENSE}", package("rpm")])
    assert "licenses/LICENSE-MIT" in listing("whl")


def test_the_licences_of_what_is_bundled_are_included(without_python: System) -> None:
    index = without_python(f"cat {tree.PREFIX}/licences/README")
    origins = dict(re.findall(r"(?m)^((?:bin|lib)/\S+): (\S+) ", index))
    assert set(origins) == {tree.PYTHON, *without_python(f"cd {tree.PREFIX}; echo lib/*.so*").split()}
    for name in set(origins.values()) - {"libsqlite"}:  # which is in the public domain
        assert without_python(f"cat {tree.PREFIX}/licences/{name}/*")


def test_a_development_version_sorts_before_its_release() -> None:
    version = subprocess.check_output(["dpkg-deb", "-f", package("deb"), "Version"], text=True).strip()
    order = "lt" if ".dev" in __version__ else "ge"
    subprocess.run(["dpkg", "--compare-versions", version, order, f"{__version__.partition('.dev')[0]}-1"], check=True)
    assert package("rpm").name.startswith(f"appswitch-{version}.")


def test_the_wheel_has_the_tag_that_auditwheel_confirms() -> None:
    assert package("whl").name.endswith(f"-{manylinux_tag(package('whl'))}.whl")


def status(system: System) -> dict:
    return json.loads(system("appswitch status -o json"))


def check_libraries(system: System) -> None:
    """Those that only `top` and `ui` import."""
    assert "web" in system("appswitch top")
    system("appswitch ui --no-browser >/run/ui 2>&1 &")
    system.until("head -c 13 /run/ui", "The map is at")


def check_sandbox(system: System) -> None:
    """The launcher starts Python without site packages for it, so the script must find AppSwitch by itself."""
    user = f"{AS_NOBODY} appswitch"
    system(f"install -d -o 65534 /srv/own /srv/own/project; {user} up")
    system(f"cd /srv/own/project; {user} run --sandbox -- test ! -e /var/lib/dpkg")
    assert json.loads(system(f"{user} status -o json"))["launched"] == 1
    system(f"{user} down; rm -r /srv/own")


@pytest.mark.parametrize("release", systems.RELEASES)
def test_the_lifecycle_of_the_deb_on_a_bare_system(release: str) -> None:
    with systems.running(systems.bare(release)) as system:
        system(f"{INSTALL} /mnt/*.deb curl python3")
        assert "no switch is up" in system("appswitch status", 1)
        assert system("tail -qn +2 /proc/net/{tcp,udp}{,6}") == ""
        assert system("dpkg --verify appswitch") == ""
        system(f"for name in {' '.join(COMMANDS)}; do appswitch $name -h >/dev/null; done; appswitch doctor")
        follow_first_example(system)
        system(f"echo 'workers = 1' >>{SETTINGS}; appswitch up --node-interface lo; {WEB}")
        assert status(system)["core"]["compiled"]
        assert status(system)["epoll_reader"] == {"in_use": True, "reason": None}
        check_sandbox(system)
        with systems.unnoticed(system):
            system(f"{NEXT_DEB} dpkg -i /next.deb")
            assert status(system)["version"] == "99.0"
        check_libraries(system)
        pids = " ".join(str(row["pid"]) for row in json.loads(system("appswitch ps -o json")))
        system("dpkg --remove appswitch")
        assert system(f"tail -1 {SETTINGS}; test -e /var/lib/appswitch/cluster.json") == "workers = 1"
        system("test ! -e /run/appswitch; dpkg --purge appswitch")
        leftovers = "find /etc /usr /var/lib /run -name '*appswitch*'"
        assert system(leftovers) == "/run/appswitch.standby"  # for as long as programs run
        system(f"kill {pids}")
        system.until(f"{leftovers} | wc -l", "0")


def follow_first_example(system: System, prefix: str = "", server: str = "python3 -m http.server 80") -> None:
    lines = list(pages.commands((CHECKOUT / "README.md").read_text()))[:3]
    script = "\n".join([*lines, "wait; appswitch down"]).replace("python3 -m http.server 80", server)
    system("install -d -o 65534 /srv/own; echo the page of web >/srv/own/index.html")
    assert "the page of web" in system(f"cd /srv/own; {prefix} bash -ec {shlex.quote(script)}")
    system("rm -r /srv/own")


@pytest.mark.parametrize("prefix", ["", AS_NOBODY], ids=["root", "user"])
def test_the_first_example_needs_no_python(without_python: System, prefix: str) -> None:
    follow_first_example(without_python, prefix, server="busybox httpd -f")


def test_a_sandbox_and_the_container_runtime_need_no_python(without_python: System) -> None:
    check_sandbox(without_python)
    without_python("appswitch container install docker --config /tmp/daemon.json --dir /srv/runtime --runc echo")
    assert without_python("/srv/runtime/appswitch-runc --version")


def test_commands_find_their_bytecode(without_python: System) -> None:
    imports = without_python(f"{tree.PREFIX / tree.PYTHON} -IBv /usr/bin/appswitch version")
    loaded = re.findall(r"# code object from '?([^'\n]+)", imports)
    assert {Path(path).suffix for path in loaded} == {".pyc"}


def test_only_root_can_create_what_openssl_reads(without_python: System) -> None:
    """Python has one OpenSSL, and the library `cryptography` another. Certificates are below OPENSSLDIR."""
    search = f"""grep -rhoaE '(OPENSSL|MODULES|ENGINES)DIR: "[^"]*"' {tree.PREFIX}"""
    folders = set(re.findall(r'"(.*)"', without_python(search)))
    assert f"{tree.PREFIX}/ssl" in folders
    for folder in map(Path, folders):
        assert folder.is_absolute()
        for path in (without_python.path(str(name)) for name in (folder, *folder.parents)):
            assert not path.exists() or (path.stat().st_uid, path.stat().st_mode & 0o022) == (0, 0), path


def test_the_installed_tree_refers_to_nothing_of_the_build(without_python: System) -> None:
    assert tree.problems(without_python.path(str(tree.PREFIX)), [Path("/as-packages-"), CHECKOUT / "src"]) == []


def test_the_kubernetes_client_verifies_its_server(without_python: System) -> None:
    without_python.write("/call_api.py", (SOURCES / "call_api.py").read_text())
    trusted, untrusted = without_python(f"cd /tmp; {tree.PREFIX / tree.PYTHON} -I /call_api.py").splitlines()
    assert trusted == "answered"
    assert "CERTIFICATE_VERIFY_FAILED" in untrusted


def test_the_deb_upgrades_a_running_switch_of_the_previous_one() -> None:
    old = previous.deb()
    needed = systems.dependencies(old)
    with systems.running(systems.provisioned("bookworm", "previous", f"curl {needed}")) as system:
        shutil.copy(old, system.path("/previous.deb"))
        system(f"dpkg -i /previous.deb; appswitch up --node-interface lo --workers 1; {WEB}")
        assert status(system)["version"] == PREVIOUS_VERSION
        with systems.unnoticed(system):
            assert "Downgrading" not in system("dpkg -i /mnt/*.deb").title()
            system(f"dpkg --purge {' '.join(name for name in needed.split() if name.startswith('python3-'))}")
            after = status(system)
        assert (after["version"], after["core"]["compiled"]) == (__version__, True)
        interpreters = {system(f"readlink /proc/{row['pid']}/exe") for row in after["processes"]}
        assert interpreters == {str(tree.PREFIX / tree.PYTHON)}
        system("appswitch run -- curl -fs http://web/")
        assert system("find /usr/lib/python3 -path '*appswitch*'") == ""


def test_the_deb_loads_the_apparmor_profile_only_where_it_is_needed() -> None:
    """Ubuntu's sysctl and parser are imitated: nothing is loaded into the kernel."""
    with systems.running(systems.bare("bookworm")) as system:
        system.write("/usr/sbin/apparmor_parser", '#!/bin/sh\necho "$1" >>/calls; cat >/dev/null\n')
        system.write("/etc/apparmor.d/abi/4.0", "")
        system(f"chmod +x /usr/sbin/apparmor_parser; {INSTALL} /mnt/*.deb; test ! -e /calls")
        system("mount -t tmpfs none /proc/sys/kernel; echo 1 >/proc/sys/kernel/apparmor_restrict_unprivileged_userns")
        system("dpkg -i /mnt/*.deb")
        assert 'profile appswitch "/usr/bin/appswitch" ' in system("cat /etc/apparmor.d/appswitch")
        system("dpkg --remove appswitch; test ! -e /etc/apparmor.d/appswitch")
        assert system("cat /calls").split() == ["--replace", "--remove"]


def test_the_lifecycle_of_the_rpm() -> None:
    """On Debian, whose packages rpm does not know: so it cannot check what the rpm requires."""
    with systems.running(systems.provisioned("bookworm")) as system:
        assert "digests OK" in system("rpm --checksig /mnt/*.rpm")
        assert "glibc >= 2." in system("rpm --install /mnt/*.rpm", 1)
        assert "python" not in system("rpm --query --package --requires /mnt/*.rpm")
        system("rpm --install --nodeps /mnt/*.rpm; rpm --verify --nodeps appswitch")
        assert "no switch is up" in system("appswitch status", 1)
        system(f"echo 'workers = 1' >>{SETTINGS}; appswitch run true; {WEB}")
        with systems.unnoticed(system):
            before = status(system)
            system("rpm --reinstall --nodeps /mnt/*.rpm")
            assert status(system)["processes"] != before["processes"]
            assert before["core"]["compiled"]
        check_libraries(system)
        check_sandbox(system)
        system("rpm --erase appswitch")
        assert system(f"tail -1 {SETTINGS}.rpmsave") == "workers = 1"
        assert system("find /usr -name '*appswitch*'; test ! -e /run/appswitch") == ""
