"""Tries what the README, comparison.md and security.md say with "never", "only", "always" or "cannot".

An ordinary user makes each attempt with the protection and without it. check_hosts.py has the claims about clusters.

This machine has one processor, so tests/system/security has the races between threads. For containers, see
tests/external/containers.
"""

import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from external.distro.emulator import MACHINE_ADDRESS, WEB_SERVER, dns_log
from external.distro.machine import DEB_PYTHON, DEB_USER, PIPX_USER, Machine
from external.distro.users import FOLDER, NATIVE, RUN, SANDBOX, SERVE, User, command_for
from external.programs.pages import ROOT
from support import needs

pytestmark = pytest.mark.usefixtures("programs")

#: The ports of two servers outside AppSwitch.
ON_LOOPBACK, ON_ALL_ADDRESSES = 7001, 7002
#: The ports of the user's programs, and one that another user's switch holds.
UNPUBLISHED, EXPOSED, OPENED, FORWARDED, OF_OTHER_SWITCH = 7101, 7102, 7103, 7104, 7201
WEB_IP = "10.9.0.1"


@contextmanager
def policy_denying_all(user: User) -> Iterator[None]:
    user("""echo 'default = "deny"' >deny.toml; appswitch policy apply deny.toml""")
    try:
        yield
    finally:
        user("appswitch policy rollback 0")


@pytest.fixture(scope="module")
def ann(booted: Machine) -> Iterator[User]:
    """Return the user who makes the attempts, with a switch and servers."""
    user = User(booted, DEB_USER)
    try:
        user("appswitch up --workers 1")
        user.start(f"{SERVE} 127.0.0.1 {ON_LOOPBACK}")
        user.start(f"{SERVE} 0.0.0.0 {ON_ALL_ADDRESSES}")
        user.start(f"{RUN} --name web --ip {WEB_IP} {SERVE} 0.0.0.0 {UNPUBLISHED}")
        user.start(f"{RUN} --name exposed --expose {EXPOSED}:{EXPOSED} {SERVE} 0.0.0.0 {EXPOSED}")
        user.start(f"{RUN} --name opened --open {OPENED} {SERVE} 127.0.0.1 {OPENED}")
        user.start(f"{RUN} --name forwarded --forward {SERVE} 127.0.0.1 {FORWARDED}")
        user("appswitch wait web")
        for address in (f"localhost:{EXPOSED}", f"opened.localhost:{OPENED}", f"localhost:{FORWARDED}"):
            user.wait(f"curl -sf {address}")
        yield user
    finally:
        user.clean_up()


@pytest.fixture(scope="module")
def bob(booted: Machine) -> Iterator[User]:
    """Return another user, whose own switch publishes one port."""
    user = User(booted, PIPX_USER)
    try:
        user("appswitch up --workers 1")
        user.start(f"{RUN} --name other --expose {OF_OTHER_SWITCH}:80 {SERVE} 0.0.0.0 80")
        user.wait(f"curl -sf localhost:{OF_OTHER_SWITCH}")
        yield user
    finally:
        user.clean_up()


# Allow lists and the policy


def test_an_allow_list_admits_only_the_addresses_of_its_sites(ann: User) -> None:
    outcomes = {
        "get('git.example.com', 80)": (200, 200),
        "get('tracker.example', 80)": (200, "unknown name"),
        f"get('{MACHINE_ADDRESS}', {ON_ALL_ADDRESSES})": (200, "EACCES"),
        f"get('::ffff:{MACHINE_ADDRESS}', {ON_ALL_ADDRESSES})": (200, "EACCES"),
        f"udp('{MACHINE_ADDRESS}', {ON_ALL_ADDRESSES})": ("done", "timed out"),
        f"get('{WEB_SERVER}', 80, site='tracker.example')": (200, 200),  # it never reads the data
    }
    ann.compare(RUN, f"{RUN} --egress-allow git.example.com", outcomes)


def test_a_wildcard_lets_data_out_in_names(ann: User) -> None:
    ann.attempt(f"{SANDBOX} --egress-allow '*.example.org'", "get('a.example.org', 80)", "get('a.example.net', 80)")
    assert "a.example.org" in dns_log(ann.machine)
    assert "a.example.net" not in dns_log(ann.machine)


def test_only_a_named_proxy_gets_a_warning(ann: User) -> None:
    run = f"{RUN} --egress-allow {WEB_SERVER}:3128 true"
    assert "proxy" in ann(f"https_proxy=http://{WEB_SERVER}:3128 {run}")
    assert "proxy" not in ann(run)


def test_a_connection_is_judged_again_only_with_cut(ann: User) -> None:
    steps = [f"(held := connect('web', {UNPUBLISHED}))", "pause('apply')", f"get('{WEB_IP}', {UNPUBLISHED})"]
    ann.start(command_for(RUN, *steps, "request(held)", "pause('cut')", "request(held)"), "held.log")
    ann.wait("test -e apply.reached")
    with policy_denying_all(ann):
        ann("touch apply.resume")
        ann.wait("test -e cut.reached")
        ann("appswitch policy apply --cut deny.toml; touch cut.resume")
        _, _, new, held, _, cut = ann.result("held.log")
    assert (new, held) == ("EACCES", 200)
    assert cut in ("EPIPE", "ECONNRESET", "ECONNABORTED")


def test_a_fault_cannot_stall_an_open_connection(ann: User) -> None:
    steps = [f"(held := connect('web', {UNPUBLISHED}))", "pause('fault')", "request(held)"]
    ann.start(command_for(RUN, *steps, f"create_connection(('web', {UNPUBLISHED}), 1)"), "fault.log")
    ann.wait("test -e fault.reached")
    try:
        ann("appswitch fault add --to web --hang; touch fault.resume")
        assert ann.result("fault.log")[2:] == [200, "timed out"]
    finally:
        ann("appswitch fault clear")


@pytest.mark.parametrize(("strict", "database"), [("false", 200), ("true", "EACCES")])
def test_a_strict_part_reaches_only_what_it_needs(ann: User, strict: str, database: object) -> None:
    try:
        ann(f"mkdir -p shop; cd shop; sed '/^strict/s/true/{strict}/' {FOLDER}/app.toml >app.toml; appswitch app up -d")
        assert ann.result("shop/outcomes") == [200, database]
    finally:
        ann("cd shop; appswitch app down")


# How a program is kept inside


def test_only_the_listed_kinds_of_sockets_exist(ann: User) -> None:
    outcomes = {
        "create(AF_INET6, SOCK_STREAM)": ("done", "done"),
        "create(AF_INET6, SOCK_DGRAM)": ("done", "done"),
        "create(AF_UNIX, SOCK_SEQPACKET)": ("done", "done"),
        "create(AF_NETLINK, SOCK_RAW)": ("done", "done"),
        "create(AF_ALG, SOCK_SEQPACKET)": ("done", "done"),
        "create(AF_INET, SOCK_DGRAM, IPPROTO_ICMP)": ("done", "done"),
        "create(AF_INET, SOCK_DGRAM, IPPROTO_UDPLITE)": ("done", "done"),
        "create(AF_INET, SOCK_STREAM, IPPROTO_MPTCP)": ("done", "EPROTONOSUPPORT"),
        "create(AF_CAN, SOCK_RAW, CAN_RAW)": ("done", "EAFNOSUPPORT"),
    }
    ann.compare(NATIVE, RUN, outcomes)


def test_raw_sockets_are_refused_even_in_a_nested_namespace(ann: User) -> None:
    nested = "busybox unshare --map-root-user --net"  # its stock profile allows user namespaces
    outcomes = {
        "create(AF_INET, SOCK_RAW, IPPROTO_ICMP)": ("done", "EPERM"),
        "create(AF_PACKET, SOCK_RAW)": ("done", "EPERM"),
    }
    ann.compare(nested, f"{RUN} {nested}", outcomes)


def test_broadcast_and_multicast_reach_no_other_program(ann: User) -> None:
    to_host = {
        f"udp('255.255.255.255', {ON_ALL_ADDRESSES})": "ENETUNREACH",
        f"udp('239.1.2.3', {ON_ALL_ADDRESSES})": "timed out",
    }
    to_program = {f"udp('web', {UNPUBLISHED})": "done", f"udp('239.1.2.3', {UNPUBLISHED})": "timed out"}
    ann.expect(NATIVE, dict.fromkeys(to_host, "done"))
    ann.expect(RUN, to_host | to_program)


def test_ping_reaches_the_outside_and_other_programs(ann: User) -> None:
    ann.expect(RUN, {f"ping('{WEB_SERVER}')": "done", "ping('web')": "done"})


def test_udp_lite_stays_in_the_programs_namespace(ann: User) -> None:
    counters = "grep UdpLite /proc/net/snmp"
    for runner, reaches_host in ((NATIVE, True), (RUN, False)):
        before = ann(counters)
        ann.attempt(runner, f"udp('{MACHINE_ADDRESS}', {ON_ALL_ADDRESSES}, IPPROTO_UDPLITE)")
        assert (ann(counters) != before) == reaches_host


def test_which_sockets_belong_to_the_hosts_network(ann: User) -> None:
    [host] = ann.attempt(NATIVE, f"namespace('{WEB_SERVER}', 80, SOCK_DGRAM)")
    outcomes = {
        f"namespace('{WEB_SERVER}', 80) == {host}": True,
        f"namespace('127.0.0.1', {ON_LOOPBACK}) == {host}": True,
        f"namespace('web', {UNPUBLISHED}) == {host}": False,
        f"namespace('{WEB_SERVER}', 80, SOCK_DGRAM) == {host}": False,
    }
    ann.expect(f"{RUN} --host-port {ON_LOOPBACK}", outcomes)


def test_a_socket_of_the_host_is_never_reused(ann: User) -> None:
    used = f"disconnect(connect('{MACHINE_ADDRESS}', {ON_ALL_ADDRESSES}))"
    outcomes = {
        f"{used}.connect(('127.0.0.1', {ON_LOOPBACK}))": ("done", "ECONNREFUSED"),
        f"{used}.bind(('', 0))": ("done", "EINVAL"),
        f"{used}.listen()": ("done", "EINVAL"),
    }
    ann.compare(NATIVE, RUN, outcomes)


def test_a_program_can_occupy_a_port_of_the_host_but_not_serve_there(ann: User) -> None:
    steps = [f"(held := connect('{MACHINE_ADDRESS}', {ON_ALL_ADDRESSES}))", "pause('port')"]
    ann.start(command_for(RUN, *steps, "disconnect(held).listen()"), "port.log")
    ann.wait("test -e port.reached")
    port = ann(f"ss -Htn state established dport {ON_ALL_ADDRESSES}").split()[2].rpartition(":")[2]
    ann.expect(NATIVE, {f"create_server(('', {port}))": "EADDRINUSE"})
    ann("touch port.resume")
    assert ann.result("port.log")[-1] == "EINVAL"


def test_a_datagram_to_loopback_reaches_only_the_same_virtual_ip(ann: User) -> None:
    ann.compare(f"{RUN} --name web --ip {WEB_IP}", RUN, {f"udp('127.0.0.1', {UNPUBLISHED})": ("done", "timed out")})


def test_the_machines_localhost_is_reached_only_by_tcp_at_host_ports(ann: User) -> None:
    run, listed = f"{RUN} --host-port {ON_LOOPBACK}", f"get('127.0.0.1', {ON_LOOPBACK})"
    outcomes: dict[str, tuple[object, object]] = {
        listed: (200, 200),
        f"udp('127.0.0.1', {ON_LOOPBACK})": ("done", "timed out"),
        f"get('{MACHINE_ADDRESS}', {ON_ALL_ADDRESSES})": (200, 200),  # this address counts as outside
    }
    for address in ("127.0.0.1", "127.0.1.1", "0.0.0.0", "::ffff:127.0.0.1"):
        outcomes[f"get('{address}', {ON_ALL_ADDRESSES})"] = (200, "ECONNREFUSED")
    ann.compare(NATIVE, run, outcomes)
    with policy_denying_all(ann):
        ann.expect(run, {listed: "EACCES"})
    ann.expect(f"{run} --egress deny", {listed: "EACCES"})


@pytest.mark.usefixtures("bob")
def test_a_host_port_never_leads_to_a_port_of_the_own_switch(ann: User) -> None:
    outcomes = {
        f"get('127.0.0.1', {EXPOSED})": (200, "ECONNREFUSED"),
        f"get('127.0.0.1', {FORWARDED})": (200, "ECONNREFUSED"),
        f"connect('127.0.0.1', {OPENED})": ("done", "ECONNREFUSED"),
        f"get('127.0.0.1', {OF_OTHER_SWITCH})": (200, 200),
    }
    ann.compare(NATIVE, f"{RUN} --host-port all", outcomes)


def test_a_url_leads_to_a_server_that_listens_only_on_loopback(ann: User) -> None:
    by_url = f"get('opened.localhost', {OPENED})"
    ann.expect(f"{RUN} --egress-allow none", {by_url: 200, f"get('opened', {OPENED})": "ECONNREFUSED"})
    ann.expect(SANDBOX, {by_url: 403})


def test_a_passed_listener_serves_only_the_same_identity(ann: User) -> None:
    giver = ann.start(command_for(f"{RUN} --name giver", "offer_listener(80, 'meeting')"))
    accept = "receive_listener('meeting').accept()"
    ann.compare(f"{RUN} --name giver", f"{RUN} --name taker", {accept: ("done", "EPERM")})
    [address] = ann.attempt(RUN, "connect('giver', 80).getpeername()[0]")
    steps = ["(kept := receive_listener('meeting'))", "pause('exit')", f"connect('{address}', 80)"]
    ann.start(command_for(f"{RUN} --name taker", *steps), "taker.log")
    ann.wait("test -e exit.reached")
    ann(f"kill {giver}")
    ann.wait("! appswitch ps | grep giver")
    ann("touch exit.resume")
    assert ann.result("taker.log")[-1] in ("ECONNREFUSED", "EHOSTUNREACH")


# Other users


def test_outside_clients_get_in_only_at_published_ports(ann: User, bob: User) -> None:
    for_everyone = {
        f"get('127.0.0.1', {UNPUBLISHED})": "ECONNREFUSED",
        f"get('{MACHINE_ADDRESS}', {UNPUBLISHED})": "ECONNREFUSED",
        f"get('{MACHINE_ADDRESS}', {EXPOSED})": 200,
        f"get('{MACHINE_ADDRESS}', {OPENED})": "ECONNREFUSED",
        f"get('{MACHINE_ADDRESS}', {FORWARDED})": "ECONNREFUSED",
        f"get('127.0.0.1', {OPENED}, site='opened.localhost')": 200,
        f"get('127.0.0.1', {OPENED}, site='tracker.example')": 404,
    }
    ann.expect(NATIVE, for_everyone | {f"get('localhost', {FORWARDED})": 200})
    bob.expect(NATIVE, for_everyone | {f"get('localhost', {FORWARDED})": 404})


def test_only_its_user_reaches_the_focus_and_a_procfiles_other_servers(ann: User, bob: User) -> None:
    web, admin, focus = "get('blog.localhost', 5000)", "get('blog.localhost', 5100)", "get('localhost', 5000)"
    try:
        ann(f"mkdir blog; cd blog; cp {FOLDER}/Procfile .; appswitch app up -d; appswitch app focus")
        ann.wait("curl -sf blog.localhost:5000 && curl -sf blog.localhost:5100")
        ann.expect(NATIVE, {web: 200, admin: 200, focus: 200})
        bob.expect(NATIVE, {web: 200, admin: 404, focus: 404})
    finally:
        ann("cd blog; appswitch app down")


def test_a_program_accepts_no_switch_that_another_user_controls(ann: User, bob: User) -> None:
    folder = ann("mktemp --directory")
    run = f"{RUN} --run-dir {folder} true"
    try:
        ann(f"appswitch up --workers 1 --run-dir {folder}; {run}")
        ann(f"chmod 755 {folder}; find {folder} -maxdepth 1 -type s | xargs chmod 666")
        assert "belongs to" in bob(run, 125)
        assert "others can write" in ann(f"chmod 777 {folder}; {run}", 125)
    finally:
        ann(f"chmod 700 {folder}; appswitch down --run-dir {folder}; rm -rf {folder}")


def test_a_user_of_its_own_closes_only_private_sockets(ann: User) -> None:
    folder = ann("mktemp --directory")
    servers = f"[create_server('{folder}/' + name, family=AF_UNIX) for name in ('private', 'public')]"
    ann.start(command_for(NATIVE, f"len(kept := {servers})", "pause('sockets')"))
    ann.wait("test -e sockets.reached")
    outcomes = {
        f"connect_unix('{folder}/private')": ("done", "EACCES"),
        f"connect_unix('{folder}/public')": ("done", "done"),
    }
    try:
        ann(f"chmod 755 {folder}; chmod 666 {folder}/public; sudo appswitch up --workers 1")
        ann.compare(RUN, f"cd /; sudo {RUN} --user nobody", outcomes)
    finally:
        ann(f"sudo appswitch down --force; rm -r {folder}")


def test_a_user_cannot_run_programs_without_user_namespaces(ann: User) -> None:
    """The AppArmor profile that allows them belongs to the command, and not to Python."""
    assert "cannot create a user namespace" in ann(f"{RUN} true; {DEB_PYTHON} -m appswitch run true", 125)


# The sandbox


def test_only_a_sandbox_closes_files_processes_and_devices(ann: User) -> None:
    ann("echo key >../key; ln -s ../key link")
    pid = ann.start(command_for(NATIVE, "(kept := create_server('../agent', family=AF_UNIX))", "pause('agent')"))
    ann.wait("test -e agent.reached")
    outcomes = {
        "write('own')": ("done", "done"),
        "read('../key')": ("key\n", "ENOENT"),
        "read('link')": ("key\n", "ENOENT"),
        "'API_TOKEN' in os.environ": (True, False),
        "connect_unix('../agent')": ("done", "ENOENT"),
        "connect_unix(os.environ['XDG_RUNTIME_DIR'] + '/appswitch/control.sock')": ("done", "ENOENT"),
        f"os.kill({pid}, 0)": ("done", "ESRCH"),
        f"os.setpriority(os.PRIO_PROCESS, {pid}, 1)": ("done", "ESRCH"),
        "os.stat('/dev/fuse')": ("done", "ENOENT"),
        f"write('/proc/{pid}/oom_score_adj', '500')": ("done", "ENOENT"),
    }
    ann.compare(f"API_TOKEN=secret {RUN} --egress-allow none", f"API_TOKEN=secret {SANDBOX}", outcomes)


def test_a_sandbox_changes_only_its_folder_and_repository(ann: User) -> None:
    ann("git init -q main; cd main; git commit -q --allow-empty -m first; git worktree add -q ../fix")
    inside = ["mark", "../main/.git/mark"]
    outside = ["../main/mark", "../mark", f"/home/{ann.name}/mark", "/tmp/mark", "/dev/shm/mark", "/run/lock/mark"]
    paths = inside + outside
    remove_written = f"cd fix; for path in {shlex.join(paths)}; do ! rm $path 2>/dev/null || echo $path; done"
    for runner, written in ((RUN, paths), (SANDBOX, inside)):
        ann.attempt(f"cd fix; {runner}", *(f"write('{path}')" for path in paths))
        assert ann(remove_written).split() == written


def test_only_a_separate_clone_protects_the_history(ann: User) -> None:
    ann("git init -q real; cd real; git commit -q --allow-empty -m first; git worktree add -q ../linked")
    destroy = f"{SANDBOX} sh -c 'find .git/objects ../real/.git/objects -type f | xargs shred --force'"
    ann(f"git clone -q --no-hardlinks real clone; cd clone; {destroy}; git -C ../real log; ! git log")
    ann(f"cd linked; {destroy}; ! git -C ../real log")


def test_a_sandbox_cannot_undo_its_mounts(ann: User) -> None:
    ann("mkdir -p hidden fixed own-mount; touch hidden/key")
    outcomes = {
        "unmount('hidden')": "EPERM",
        "make_writable('fixed')": "EPERM",
        "become_root_of_new_namespaces()": "done",
        "ctypes.CDLL(None).mount(b'tmpfs', b'own-mount', b'tmpfs', 0, None)": 0,
        "make_writable('own-mount')": "done",
        "unmount('own-mount')": "done",
        "unmount('./hidden')": "EINVAL",
        "make_writable('./fixed')": "EPERM",
        "os.listdir('hidden')": [],
        "write('fixed/file')": "EROFS",
    }
    ann.expect(f"{SANDBOX} --hide hidden --read fixed", outcomes)


def test_a_sandbox_cannot_read_the_memory_or_environment_of_others(ann: User) -> None:
    without_yama = "ctypes.CDLL(None).prctl(0x59616D61, ctypes.c_long(-1))"  # PR_SET_PTRACER, PR_SET_PTRACER_ANY
    pid = ann.start(command_for(NATIVE, without_yama, "pause('memory')"))
    ann.wait("test -e memory.reached")
    outcomes = {
        f"open('/proc/{pid}/cmdline')": ("done", "ENOENT"),
        f"open('/proc/{pid}/environ')": ("done", "ENOENT"),
        f"open('/proc/{pid}/mem')": ("done", "ENOENT"),
        f"os.stat('/proc/{pid}/root/home')": ("done", "ENOENT"),
    }
    ann.compare(NATIVE, SANDBOX, outcomes)


def test_a_process_that_has_detached_ends_unless_it_is_kept(ann: User) -> None:
    leave = f"python3 -S {FOLDER}/leave_behind.py"
    ann(f"{SANDBOX} --leftovers keep {leave} spared; {SANDBOX} {leave} daemon nested")
    ann("flock --nonblock daemon true; flock --nonblock nested true; ! flock --nonblock spared true")


# Noisy and hostile programs


@pytest.mark.parametrize(
    ("name", "ptrace_scope", "is_replaced"), [(DEB_USER, 1, True), (DEB_USER, 2, False), ("root", 0, True)]
)
def test_a_blocked_worker_is_replaced_unless_yama_hides_it(
    machine: Machine, tmp_path: Path, name: str, ptrace_scope: int, is_replaced: bool
) -> None:
    """Neither user's switch has CAP_SYS_PTRACE."""
    needs.compile_c(str(ROOT / "tests/system/hostile/src/stall.c"), str(tmp_path / "stall"))
    machine.write(f"{FOLDER}/stall", (tmp_path / "stall").read_bytes(), mode=0o755)
    restriction = "setpriv --bounding-set -sys_ptrace" if name == "root" else ""
    machine(f"sysctl vm.unprivileged_userfaultfd=1 kernel.yama.ptrace_scope={ptrace_scope}")
    try:
        output = machine(f"{restriction} bash -e {FOLDER}/block_worker.sh", user=name)
    finally:
        machine("sysctl vm.unprivileged_userfaultfd=0 kernel.yama.ptrace_scope=1")
    assert output.splitlines()[-1] == ("served" if is_replaced else "waiting"), output
