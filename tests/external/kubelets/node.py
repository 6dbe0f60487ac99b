"""A machine for a kubelet. It has its own network without a route out, mounts, PIDs, hostname and control groups.

It sees /sys and /proc/sys read-only, except for its network's settings, so a kubelet cannot change the real host.
"""

import os
import shlex
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path

from external.containers.machine import PATH
from support.program import wait_until

BUILD = Path(__file__).parents[3] / "build"
#: Seconds for anything. Two nodes and a control plane may share two busy cores.
TIMEOUT = 240.0
#: A kubelet refuses to start unless these have such values, so it is shown plain files.
_KERNEL_SETTINGS = (
    "vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 "
    "kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000"
)
# Arguments: the hostname, and the machine's control groups. The shell stays as process 1 until its input ends.
_BOOT = f"""
hostname $1
shift
ip link set lo up
for path in /run /dev/shm /var/log; do mount -t tmpfs -o mode=755 none $path; done
for path in /etc /var/lib /opt /usr/local; do
  mkdir -p /run/upper$path /run/work$path
  mount -t overlay -o lowerdir=$path,upperdir=/run/upper$path,workdir=/run/work$path none $path
done
rm -rf /etc/resolv.conf /etc/containerd /etc/cni /etc/appswitch /var/lib/appswitch /opt/appswitch
rm -rf /usr/local/libexec/appswitch
mkdir -p /etc/containerd /etc/cni/net.d /run/groups
echo nameserver 127.0.0.1 >/etc/resolv.conf
mount -t tmpfs -o mode=755 none /run/groups
for group; do
  IFS=/ read -r _ _ _ _ hierarchy _ <<<$group
  mount --mkdir --bind $group /run/groups/$hierarchy
done
umount --recursive /sys
mount -t sysfs -o ro none /sys
mount --move /run/groups /sys/fs/cgroup
mount --bind /proc/sys /proc/sys
mount --bind /proc/sys/net /proc/sys/net
mount -o remount,bind,ro /proc/sys
for setting in {_KERNEL_SETTINGS}; do
  file=$(mktemp -p /run)
  echo ${{setting#*=}} >$file
  mount --bind $file /proc/sys/${{setting%=*}}
done
mount --bind /dev/null /dev/kmsg
mount --make-rshared /
echo ready
cat
exit
"""


class Node:
    """`folder`: its home directory, which it creates."""

    def __init__(self, folder: Path) -> None:
        self.name, self.folder = folder.name, folder
        folder.mkdir()
        self._groups: list[Path] = []
        self._env = {
            "PATH": f"{BUILD}/kubernetes/bin:{PATH}:/opt/appswitch/current/bin",
            "HOME": str(folder),
            "KUBECONFIG": str(folder.parent / "kubeconfig"),
            "LANG": "C.UTF-8",
        }
        self._holder: subprocess.Popen[bytes] | None = None

    def boot(self) -> None:
        for line in Path("/proc/self/cgroup").read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            parent = Path("/sys/fs/cgroup", controllers.removeprefix("name=") or "unified", path.lstrip("/"))
            assert parent.is_dir() or controllers, "the Kubernetes lab needs control groups of version 1"
            group = parent / f"{self.folder.parent.name}-{self.name}"  # below ours, whose limits still hold
            group.mkdir()
            self._groups.append(group)
            for name in ("cpuset.cpus", "cpuset.mems") if controllers == "cpuset" else ():
                (group / name).write_text((parent / name).read_text())
            if "cpu" in controllers.split(","):  # by default, all its daemons together weigh as much as one process
                (group / "cpu.shares").write_text(str(4 * 1024))
        unshare = ["unshare", "--net", "--pid", "--uts", "--ipc", "--cgroup", "--mount-proc", "--kill-child"]
        line = self._in_groups([*unshare, "bash", "-ec", _BOOT, "boot", self.name, *map(str, self._groups)])
        self._holder = subprocess.Popen(
            line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=self._env, start_new_session=True
        )
        assert self._holder.stdout is not None
        assert self._holder.stdout.readline() == b"ready\n", "no namespaces for a node: see standard error"

    def _in_groups(self, line: list[str]) -> list[str]:
        moves = "".join(f"echo $$ >{shlex.quote(str(group))}/cgroup.procs; " for group in self._groups)
        return ["sh", "-ec", f'{moves}exec "$@"', "sh", *line]

    def namespace(self, kind: str) -> str:
        assert self._holder is not None
        return f"/proc/{self._holder.pid}/ns/{kind}"

    def _entering(self, script: str) -> list[str]:
        kinds = {"net": "net", "mount": "mnt", "pid": "pid_for_children", "uts": "uts", "ipc": "ipc"}
        options = [f"--{option}={self.namespace(kind)}" for option, kind in (kinds | {"cgroup": "cgroup"}).items()]
        return ["nsenter", *options, "bash", "-ec", f"cd; {script}"]

    def attempt(self, script: str, text: str = "") -> tuple[int, str]:
        """Run a script there with `text` as its input. Returns its exit code and all of its output."""
        with tempfile.TemporaryFile() as output:
            done = subprocess.run(
                self._entering(script),
                input=text.encode(),
                stdout=output,
                stderr=output,
                env=self._env,
                timeout=2 * TIMEOUT,
            )
            output.seek(0)
            return done.returncode, output.read().decode(errors="replace").strip()

    def sh(self, script: str, text: str = "") -> str:
        code, output = self.attempt(script, text)
        assert code == 0, f"on {self.name}: {script}\nexit code {code}: {output}"
        return output

    def until(self, script: str) -> str:
        """The script's output when it succeeds at last."""
        last = [(1, "")]

        def succeeds() -> bool:
            last[0] = self.attempt(script)
            return last[0][0] == 0

        wait_until(succeeds, lambda: f"`{script}` on {self.name}: {last[0][1]}\n{self.logs()}", TIMEOUT)
        return last[0][1]

    def start(self, command: str) -> None:
        """Start a daemon, with PROGRAM.log and PROGRAM.pid in the machine's folder."""
        name = command.split()[0]
        script = f"setsid {command} </dev/null &>>{name}.log & echo $! >{name}.pid"
        subprocess.run(self._in_groups(self._entering(script)), env=self._env, check=True, timeout=TIMEOUT)

    def stop(self, name: str) -> None:
        self.sh(f"kill -KILL $(<{name}.pid)")
        self.until(f"! kill -0 $(<{name}.pid)")

    def logs(self) -> str:
        tails = (f"--- {path} ---\n{path.read_text(errors='replace')[-1000:]}" for path in self.folder.glob("*.log"))
        return "\n".join(tails)

    def close(self) -> None:
        """The end of its first process takes all other processes and all mounts with it."""
        if self._holder is not None:
            self._holder.communicate(timeout=TIMEOUT)
        wait_until(self._remove_groups, lambda: f"the control groups of {self.name} to be empty")

    def _remove_groups(self) -> bool:
        for group in self._groups:
            for path, _, _ in os.walk(group, topdown=False):
                with suppress(OSError):
                    os.rmdir(path)
        return not any(map(Path.exists, self._groups))
