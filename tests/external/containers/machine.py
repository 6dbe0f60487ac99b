"""A machine for engines: network, mount and PID namespaces with a switch. What happens there ends with it."""

import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import ControlRequest
from appswitch.linux.isolation import control_groups
from support.program import DEADLINE, wait_until

PATH = "/usr/sbin:/usr/bin:/sbin:/bin:/usr/local/sbin:/usr/local/bin"
APPSWITCH = shlex.quote(str(Path(sys.executable).with_name("appswitch")))

# Engines write to /etc and /var/lib whatever they are told. The shell stays as process 1 until its input ends.
_FIRST_PROCESS = """
set -e
mount -t tmpfs -o mode=755 none /run
mount -t tmpfs none /dev/shm
for path in /etc /var/lib; do
  mkdir -p /run/upper$path /run/work$path
  mount -t overlay -o lowerdir=$path,upperdir=/run/upper$path,workdir=/run/work$path none $path
done
for path in /etc/docker /etc/containerd /etc/containers/containers.conf.d; do
  mkdir -p $path
  mount -t tmpfs -o mode=755 none $path
done
rm -f /etc/resolv.conf
echo nameserver 127.0.0.1 >/etc/resolv.conf
ip link set lo up
echo ready
cat
exit
"""


class Machine:
    """`enter`: the command that leads into a network namespace that the test has made; else it gets a new one."""

    def __init__(self, enter: Sequence[str] = ("unshare", "--net")) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="as-engine-", dir="/tmp"))
        self.folder.chmod(0o755)
        self.cgroup = f"/{self.folder.name}"
        self.run_dir = self.folder / "run"
        path = ":".join(filter(None, (os.environ.get("DOCKER_DIR"), os.environ.get("PODMAN_DIR"), PATH)))
        self._env = {"PATH": path, "HOME": str(self.folder), "APPSWITCH_RUN_DIR": str(self.run_dir), "LANG": "C.UTF-8"}
        self._env["APPSWITCH_SECURE"] = "false"  # a cluster is unencrypted unless `up` gets --secure, as on a `Host`
        line = [*enter, "unshare", "--mount-proc", "--pid", "--kill-child", "bash", "-c", _FIRST_PROCESS]
        self._holder = subprocess.Popen(
            line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=self._env, start_new_session=True
        )
        assert self._holder.stdout is not None
        if self._holder.stdout.readline() != b"ready\n":
            self.close()
            raise AssertionError("no namespaces for an engine could be made: see standard error")

    def __enter__(self) -> Machine:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def attempt(self, script: str) -> tuple[int, str]:
        """Run a shell's commands there; the exit code, and all that they said."""
        there = f"/proc/{self._holder.pid}/ns"
        enter = ["nsenter", f"--net={there}/net", f"--mount={there}/mnt", f"--pid={there}/pid_for_children"]
        whole = f'cd; appswitch() {{ {APPSWITCH} "$@"; }}; {script}'
        with tempfile.TemporaryFile() as said:  # no pipe: what stays in the background would hold it open
            streams: dict[str, Any] = {"stdin": subprocess.DEVNULL, "stdout": said, "stderr": said}
            code = subprocess.call([*enter, "bash", "-ec", whole], env=self._env, timeout=DEADLINE, **streams)
            said.seek(0)
            return code, said.read().decode(errors="replace").strip()

    def sh(self, script: str, status: int = 0) -> str:
        code, said = self.attempt(script)
        assert code == status, f"{script}\nexit code {code}: {said}\n{self.logs()}"
        return said

    def refusal(self, script: str) -> str:
        code, said = self.attempt(script)
        assert code != 0, f"{script}\nsucceeded: {said}"
        return said

    def until(self, condition: str) -> str:
        """What a command says when it succeeds at last."""
        return self.sh(f'until said=$({{ {condition}; }} 2>/dev/null); do sleep 0.1; done; echo "$said"')

    def up(self, options: str = "") -> None:
        """Start the switch. It does not see the engine's /run, as where an engine has its own mount namespace."""
        self.sh("unshare --mount sh -ec " + shlex.quote(f"mount -t tmpfs none /run; {APPSWITCH} up {options}"))

    def use(self, run_dir: Path) -> None:
        """From now on the switch is the one in this directory."""
        self.run_dir = run_dir
        self._env["APPSWITCH_RUN_DIR"] = str(run_dir)

    def install(self, engine: str, options: str = "") -> str:
        return self.sh(f"appswitch container install {engine} --dir {self.folder}/runtime {options}")

    def ask(self, command: str) -> Any:
        """What `appswitch COMMAND -o json` says, without a process for it if possible."""
        with suppress(SwitchError):
            if switch := client.connect(RunDir(str(self.run_dir)), uid=0):
                with switch:
                    return switch.request(ControlRequest(op=command))["result"]
        return json.loads(self.sh(f"appswitch {command} -o json"))

    @contextmanager
    def delaying(self, to: str) -> Iterator[None]:
        """Delay the connects to a destination meanwhile, and assert that there were some."""
        self.sh(f"appswitch fault add --to {to} --connect-delay 1ms")
        try:
            yield
        finally:
            [fault] = json.loads(self.sh("appswitch fault clear -o json"))
        assert fault["hits"]

    def calls_in_python(self) -> int:
        """The number of trapped calls so far that the core has not answered alone."""
        counters = self.ask("status")["counters"]
        return counters["traps"] - counters["core_calls"]

    def wait_service(self, name: str, count: int = 1) -> list[dict[str, Any]]:
        """Its rows, once there are just so many."""

        def look() -> list[list[dict[str, Any]]]:
            rows = [row for row in self.ask("services") if row["name"] == name]
            return [rows] if len(rows) == count else []

        return wait_until(look, lambda: f"{count} rows of {name}\n{self.logs()}")[0]

    def logs(self) -> str:
        paths = [*self.folder.glob("*.log"), *self.run_dir.glob("*.log")]
        return "\n".join(f"--- {path.name} ---\n{path.read_text(errors='replace')[-1500:]}" for path in paths)

    def close(self) -> None:
        log = self.run_dir / "switch.log"
        said = log.read_text() if log.exists() else ""
        for state in Path(f"/sys/fs/cgroup/freezer{self.cgroup}").glob("*/freezer.state"):
            with suppress(OSError):  # a paused container would not die
                state.write_text("THAWED")
        self._holder.communicate(timeout=DEADLINE)
        wait_until(self._remove_cgroups, lambda: f"the control groups {self.cgroup} to be empty")
        shutil.rmtree(self.folder)
        assert "Traceback" not in said, said

    def _remove_cgroups(self) -> bool:
        top = Path("/sys/fs/cgroup")
        found = [*top.glob(self.folder.name), *top.glob(f"*{self.cgroup}")]
        if (own := control_groups.own()) is not None:  # the switches' groups
            for parent in {own.mount + own.path, *own.ancestors()}:
                found += Path(parent).glob(f"appswitch-*{self.folder.name}-*")
        for group in found:
            for path, _, _ in os.walk(group, topdown=False):
                with suppress(OSError):
                    os.rmdir(path)
        return not found
