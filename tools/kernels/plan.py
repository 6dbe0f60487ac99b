"""The emulated machines, and the shell commands that each of them runs."""

#: The Debian release and the architecture of each machine.
MACHINES = {
    "debian12": ("bookworm", "amd64"),
    "debian13": ("trixie", "amd64"),
    "debian13-arm": ("trixie", "arm64"),
}

#: Each part works by itself after a boot.
PARTS = {
    "traps": """
appswitch doctor
python -m pytest tests/system/linux/test_epoll_reader.py
python tools/demo.py
python -m pytest tests/system/trap/emulated.py
""",
    "generator": """
python -m pytest tests/system/kernel/test_kernel_one_host.py
python -m pytest tests/system/kernel/test_kernel_hosts.py::test_the_option_crosses_hosts
""",
    "rings": """
echo +memory >/sys/fs/cgroup/cgroup.subtree_control
python -m pytest -m security tests/system/rings -k "not released"
[ ! -e /proc/sys/kernel/io_uring_disabled ] || python -m pytest tests/system/rings/emulated.py
""",
    "secure": """
modprobe wireguard
python -m pytest tests/system/secure/test_secure_traffic.py -k "not capture"
python -m pytest tests/system/secure/test_secure_tunnel.py tests/system/secure/long_secure_tunnel.py -k "not released"
""",
}
