"""The packages in dist/: `make test-packages`."""

import json
import subprocess
import tarfile
import zipfile

import pytest
from packages.python import manylinux_tag

from appswitch import __version__
from appswitch.cli.main import COMMANDS
from external.installed import systems
from external.installed.systems import CHECKOUT, INSTALL, System, package
from support.offline import host_network

SETTINGS = "/etc/appswitch/appswitch.toml"
WEB = "appswitch run --name web -- python3 -m http.server 80 >/dev/null 2>&1 &"
NEXT_DEB = f"""
dpkg-deb -R /mnt/*.deb /next
sed -i 's/{__version__}/99.0/' /next/DEBIAN/control /next/usr/lib/python3/dist-packages/appswitch/__init__.py
dpkg-deb -Znone -b /next /next.deb
"""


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
    user = "setpriv --reuid 65534 --regid 65534 --clear-groups env HOME=/srv/own APPSWITCH_RUN_DIR=/srv/own/switch"
    user += " appswitch"
    system(f"install -d -o 65534 /srv/own /srv/own/project; {user} up")
    system(f"cd /srv/own/project; {user} run --sandbox -- test ! -e /var/lib/dpkg")
    assert json.loads(system(f"{user} status -o json"))["launched"] == 1
    system(f"{user} down; rm -r /srv/own")


@pytest.mark.parametrize("release", systems.RELEASES)
def test_the_lifecycle_of_the_deb_on_a_bare_system(release: str) -> None:
    with systems.running(systems.bare(release)) as system:
        system(f"test ! -e /usr/bin/python3; {INSTALL} /mnt/*.deb")
        assert "no switch is up" in system("appswitch status", 1)
        assert system("tail -qn +2 /proc/net/{tcp,udp}{,6}") == ""
        assert system("dpkg --verify appswitch") == ""
        system(f"for name in {' '.join(COMMANDS)}; do appswitch $name -h >/dev/null; done; appswitch doctor")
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
        assert "python3dist(lmdb) >= " in system("rpm --install /mnt/*.rpm", 1)
        system("dpkg --purge python3-xstatic-dagre; rpm --install --nodeps /mnt/*.rpm; rpm --verify --nodeps appswitch")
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
