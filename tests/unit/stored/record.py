"""Has one release store its files, and copies them to releases/VERSION. README.md tells how to use it.

It runs the release's commands as root, in namespaces of its own that have no route out. Files that only a container
engine, a browser or a day's wait would produce come from the release's own functions instead.
"""

import dataclasses
import importlib
import json
import os
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

HERE = Path(__file__).resolve().parent
SYSTEM, STATE, SOURCE = Path("/var/lib/appswitch"), Path("/srv/state/appswitch"), "/srv/release/src"
ENVIRONMENT = {
    "PATH": "/srv/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "HOME": "/srv/home",
    "XDG_STATE_HOME": "/srv/state",
    "LANG": "C.UTF-8",
}
SET_UP = """
mount -t tmpfs -o mode=755 tmpfs /run; mount -t tmpfs -o mode=755 tmpfs /var/lib; hostname first
mkdir -p /run/user /srv/bin /srv/home /srv/second /srv/etc; cd /srv/etc
echo 0123456789abcdef0123456789abcdef >machine-id; mount --bind machine-id /etc/machine-id
echo 00000000-0000-4000-8000-000000000001 >boot; mount --bind boot /proc/sys/kernel/random/boot_id
printf '%s\\n' root:x:0:0::/srv/home:/bin/sh ann:x:1000:1000::/srv/ann:/bin/sh >passwd; mount --bind passwd /etc/passwd
install -d -m 700 -o 1000 -g 1000 /srv/ann /run/user/1000
ip link set lo up; ip netns add second; ip link add eth0 type veth peer name eth0 netns second
ip address add 192.0.2.1/24 dev eth0; ip link set eth0 up
ip -n second address add 192.0.2.2/24 dev eth0; ip -n second link set eth0 up; ip -n second link set lo up
"""
SECOND = "nsenter --net=/run/netns/second env APPSWITCH_RUN_DIR=/srv/second/run XDG_STATE_HOME=/srv/second appswitch"
OPTIONS = "--node-interface 192.0.2.1 --node-name first --port-range 20000-20999 --gossip-port 7000 --timings local"
POLICY = 'default = "allow"\n\n[[rule]]\nto = { name = "vault" }\naction = "deny"\n'
SHOP = '[migrate]\nonce = "true"\n\n[web]\nrun = "sleep 600"\nready = "start"\nneeds = ["migrate"]\n'
DEPOT = '[db]\nrun = "sleep 600"\nready = "start"\nsingleton = true\n\n[web]\nrun = "sleep 600"\nready = "start"\n'


def sh(script: str, folder: str = "/srv") -> str:
    environment = ENVIRONMENT | {"PWD": folder}
    command = ["sh", "-ec", script]
    return subprocess.run(command, cwd=folder, env=environment, stdout=subprocess.PIPE, text=True, check=True).stdout


def as_ann(script: str, folder: str) -> None:
    """Run commands as an ordinary user, because root can have no sandbox."""
    variables = "-u XDG_STATE_HOME HOME=/srv/ann XDG_RUNTIME_DIR=/run/user/1000"
    user = f"setpriv --reuid 1000 --regid 1000 --clear-groups env {variables}"
    sh(f"mkdir -p {folder}; chown -hR ann: /srv/ann; cd {folder}; {user} sh -ec {shlex.quote(script)}")


def write(path: str, text: str) -> None:
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text(text)


def wait_for(is_done: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not is_done():
        if time.monotonic() > deadline:
            sys.exit("the release has not stored what it should")
        time.sleep(0.2)


def has(path: Path, text: str) -> Callable[[], bool]:
    return lambda: path.exists() and text in path.read_text()


class Recording:
    """The steps for one release. Each of them leaves out what that release did not have yet."""

    def __init__(self, version: str) -> None:
        self._number = tuple(map(int, version.split(".")))[:2]
        self._target = HERE / "releases" / version

    def since(self, minor: int) -> bool:
        return self._number >= (0, minor)

    def keep(self, name: str, folder: Path | str, *patterns: str) -> None:
        """Copy the matching files. A link becomes a file that has its target."""
        for pattern in patterns:
            if not (paths := list(Path(folder).glob(pattern))):
                sys.exit(f"the release has not stored {folder}/{pattern}")
            for path in paths:
                copy = self._target / name / path.relative_to(folder)
                copy.parent.mkdir(parents=True, exist_ok=True)
                if path.is_symlink():
                    copy.with_name(f"{copy.name}.symlink").write_text(os.readlink(path))
                else:
                    copy.write_bytes(path.read_bytes())

    def run(self) -> None:
        shutil.rmtree(self._target, ignore_errors=True)
        steps = {
            self.cluster: 1,
            self.applications: 3,
            self.sandboxes: 5,
            self.spread_application: 6,
            self.profile: 6,
            self.commands_and_docker: 9,
            self.stop: 1,
            self.missing_hosts: 6,
            self.secure_cluster: 3,
            self.containers: 2,
        }
        for step, minor in steps.items():
            if self.since(minor):
                step()

    def cluster(self) -> None:
        sh(f"appswitch up {OPTIONS} {'--unencrypted' if self.since(10) else ''}")
        sh(f"{SECOND} up --node-name second --timings local --join $(appswitch token)")
        wait_for(has(SYSTEM / "cluster.json", "192.0.2.2"))
        if self.since(2):
            write("/srv/open.toml", 'default = "allow"\n')
            write("/srv/policy.toml", POLICY)
            sh("appswitch policy apply open.toml; appswitch policy apply policy.toml")
            self.keep("cluster", SYSTEM, "policy.json")
        self.keep("cluster", SYSTEM, "cluster.json")

    def applications(self) -> None:
        write("/srv/shop/app.toml", SHOP)
        write("/srv/shop/test.env", "MODE=test\n")
        options = "--host-ports 5432,6379" if self.since(4) else ""
        if has_files := "--env-file" in sh("appswitch app up --help"):
            options += " --env-file test.env"
        sh(f"git init -q; appswitch app up -d {options}; appswitch app down", "/srv/shop")
        self.keep("state", STATE, "apps/*/shop/status.json", *["apps/*/shop/env-files.json"] * has_files)
        if self.since(4):
            self.keep("state", STATE, "host-ports/*")
        if self.since(5):
            self.keep("state", STATE, "apps/*/shop/logs/origin.json")
            self.keep("account", "/srv/home/.local/state/appswitch", "state-homes/*")

    def sandboxes(self) -> None:
        write("/srv/ann/lab/app.toml", SHOP + 'egress-allow = ["files.example.com:443"]\n')
        write("/srv/ann/data/secret", "")
        write("/srv/ann/cache/empty", "")
        options = (
            "--read ~/data --write ~/cache --hide ~/data/secret --pass-env API_KEY --egress-allow api.example.com:443 "
            "--host-ports 5432 --egress-report"
        )
        start = "appswitch app up -d --sandbox"
        as_ann(f"{start} {options}; appswitch app down", "/srv/ann/lab")
        if self.since(6):
            write("/srv/ann/site/releases/1/app.toml", SHOP)
            Path("/srv/ann/site/current").symlink_to("releases/1")
            as_ann(f"{start} --read ~/data; appswitch app down", "/srv/ann/site/current")
        if self.since(9):
            as_ann(f"{start} -- sleep 601; appswitch app down", "/srv/ann/agent")
        self.keep("state", "/srv/ann/.local/state/appswitch", "sandboxes/*")

    def spread_application(self) -> None:
        write("/srv/depot/app.toml", DEPOT)
        sh(f"appswitch app up -d --only db; {SECOND} app up -d --only web", "/srv/depot")
        wait_for(has(SYSTEM / "part-hosts.json", '["depot", 0]'))
        self.keep("cluster", SYSTEM, "part-hosts.json")
        self.keep("state", STATE, "apps/*/depot@parts.json")
        sh(f"appswitch app down; {SECOND} app down", "/srv/depot")

    def profile(self) -> None:
        write("/srv/ann/.config/appswitch/profiles/agent.toml", 'sandbox = true\nread = ["~/notes"]\n')
        write("/srv/ann/notes/today", "")
        as_ann("appswitch run --profile agent -- true", "/srv/ann/work")
        [links] = Path("/srv").glob("**/.appswitch-links")
        self.keep("homes", links.parents[1], "*/.appswitch-links")

    def commands_and_docker(self) -> None:
        from appswitch.cli.commands.app import docker  # noqa: I001 (these are the modules of 0.9.0)
        from appswitch.control.paths import RunDir
        from appswitch.features.apps import docker_status
        from appswitch.features.apps.browse.profiles import BrowserDir
        from appswitch.features.apps.plan import Plan
        from appswitch.features.apps.state import StateDir
        from appswitch.features.docker import identity, names, usage
        from appswitch.features.docker.link import RunningContainer
        from appswitch.features.docker.settings import DockerSettings

        sh("mkdir /srv/tool; cd /srv/tool; git init -q; appswitch app up -d -- sleep 602; appswitch app down")
        self.keep("state", STATE, "commands/*", "apps/*/tool/command.json")

        homes, engine = [str(STATE)], "/run/docker.sock"
        BrowserDir.of_copy(homes, "shop", "/srv/shop").save_port(41000)
        docker.switches.state_homes = lambda _: homes
        docker._write_choice(None, Plan("shop", "/srv/shop/app.toml", {}, {}, []), True)
        git_dir = Path("/srv/shop/.git")
        checkout = identity.GitCheckout(git_dir.parent, git_dir, git_dir)
        owner = identity.establish(checkout, git_dir.parent, "trial", "trial", engine, homes)
        socket = docker_status.socket_path(StateDir(RunDir("/run/appswitch"), "trial", str(STATE)))
        settings = DockerSettings(socket, engine, owner, "/srv/shop")
        usage.write(settings, usage.Usage({"a" * 64, "b" * 64}, {"a" * 64}))
        running = RunningContainer("a" * 64, "db", 4242, "web", [[5432, 5432]])
        docker_status.write(docker_status.DockerStatus(settings, [running]))
        own = names.Names(owner)
        volume = {"Name": own.real("data"), "Labels": own.real_labels({names.PROJECT_LABEL: "shop"})}
        write("/srv/engine/volume.json", json.dumps(volume))
        self.keep("state", STATE, "browsers/*/browser.json", "docker-options/*", "docker/*")
        self.keep("git", git_dir, "appswitch-docker-*")
        self.keep("engine", "/srv/engine", "volume.json")

    def stop(self) -> None:
        if self.since(2):
            sh("appswitch run --name left --ip 10.9.8.7 --tag tier=web -- sleep 603 >/dev/null 2>&1 &")
            wait_for(lambda: "left" in sh("appswitch ps"))
        sh(f"{SECOND} down; appswitch down --force")
        if self.since(2):
            self.keep("run", "/run", "appswitch.unserved")

    def missing_hosts(self) -> None:
        membership = importlib.import_module(f"appswitch.{'cluster.router' if self.since(10) else 'router'}.membership")
        saved = membership.load(str(SYSTEM / "cluster.json"))
        membership.save(
            "/srv/missing/cluster.json", dataclasses.replace(saved, missing=(("third", "192.0.2.3", 7942),))
        )
        self.keep("missing", "/srv/missing", "cluster.json")

    def secure_cluster(self) -> None:
        sh(f"appswitch up; appswitch leave; appswitch down --force; {SECOND} leave; appswitch up --secure {OPTIONS}")
        sh(f"{SECOND} up --node-name second --timings local --join $(appswitch token create)")
        sh("appswitch policy apply policy.toml; appswitch trust export authority.pem")
        if self.since(4):
            sh(f"{SECOND} run --name db --ip 10.9.8.6 -- sleep 604 >/dev/null 2>&1 &")
            wait_for(has(SYSTEM / "reservations.json", "10.9.8.6"))
            sh("appswitch token create --absence 1h")  # this makes trust.json's format 2
            self.keep("secure", SYSTEM, "reservations.json", "audit.log")
        self.keep("secure", SYSTEM, "cluster.json", "trust.json", "policy.json")
        self.keep("secure", "/srv", "authority.pem")
        shutil.copy("/srv/second/run.trust", "/srv/second/trust.json")
        self.keep("member", "/srv/second", "trust.json")

    def containers(self) -> None:
        install = importlib.import_module(
            f"appswitch.{'features.containers' if self.since(5) else 'container'}.install"
        )
        for name in install.PROGRAMS:  # only the settings matter here, so nothing is compiled
            write(f"{install.BUILT}/{name}", "")
        sh("appswitch container install podman --config /srv/podman.conf --dir /srv/runtime --runc /usr/bin/runc")
        self.keep("runtime", "/srv/runtime", "settings")
        if self.since(5):
            from appswitch.features.containers.engines import saved_labels
            from appswitch.features.containers.supervisor.local_services import LocalServices

            saved_labels.save(Path("/srv/engine"), {"appswitch.name": "from-image"})
            services = LocalServices(None, str(SYSTEM / "cluster.json"))
            services._names = ["web.shop", "db.shop"]
            services._save()
            self.keep("engine", "/srv/engine", "appswitch.image-labels.json")
            self.keep("cluster", SYSTEM, "compose.json")


def main() -> None:
    version, commit = sys.argv[1:]
    if os.getpid() != 1:
        namespaces = ["--net", "--mount", "--uts", "--pid", "--fork", "--mount-proc", "--kill-child"]
        os.execvp("unshare", ["unshare", *namespaces, sys.executable, __file__, version, commit])
    archive = subprocess.run(["git", "archive", commit, "src"], cwd=HERE.parents[2], stdout=subprocess.PIPE, check=True)
    sh("mount -t tmpfs -o mode=755 tmpfs /srv; mkdir /srv/release", "/")
    subprocess.run(["tar", "-x", "-C", "/srv/release"], input=archive.stdout, check=True)
    sh(SET_UP)
    start = f"import sys\nsys.path.insert(0, {SOURCE!r})\nfrom appswitch.cli.main import main\nsys.exit(main())\n"
    write("/srv/bin/appswitch", f"#!{sys.executable} -P\n{start}")
    os.chmod("/srv/bin/appswitch", 0o755)
    sys.path.insert(0, SOURCE)
    Recording(version).run()


if __name__ == "__main__":
    main()
