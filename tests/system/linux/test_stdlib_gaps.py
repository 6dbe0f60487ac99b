"""AppSwitch runs on a Python that was built against old headers, as conda's and uv's are."""

import ast
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import appswitch
from appswitch.linux import stdlib_gaps
from support import modes
from support.switch import Switch

pytestmark = pytest.mark.slow

#: The modules whose contents depend on the build, with the names that every build for Linux 3.10 and glibc 2.17 has.
#: Add a name only if it is that old. Otherwise add it to linux/stdlib_gaps.py, or its number to
#: linux/sockets/sockopt.py.
ALWAYS_PRESENT = {
    "fcntl": """
        F_DUPFD_CLOEXEC F_GETFL F_GETOWN F_RDLCK F_SETFL F_SETPIPE_SZ F_UNLCK F_WRLCK LOCK_EX LOCK_NB LOCK_SH
        F_SETOWN F_SETSIG fcntl flock ioctl lockf
    """,
    "mmap": "MAP_PRIVATE PAGESIZE PROT_READ mmap",
    "os": """
        CLD_EXITED CLD_TRAPPED DirEntry EFD_CLOEXEC EFD_NONBLOCK EX_TEMPFAIL F_OK O_ACCMODE O_APPEND O_CLOEXEC O_CREAT
        O_DIRECTORY O_EXCL O_NOCTTY O_NOFOLLOW O_NONBLOCK O_PATH O_RDONLY O_RDWR O_TRUNC O_WRONLY PRIO_PROCESS P_ALL
        P_PID PathLike R_OK SCHED_OTHER SEEK_CUR SEEK_SET SPLICE_F_MOVE SPLICE_F_NONBLOCK ST_NOEXEC ST_RDONLY
        WEXITED WEXITSTATUS WIFSIGNALED WIFSTOPPED WNOHANG WNOWAIT WSTOPPED WSTOPSIG
        WTERMSIG W_OK X_OK __file__ _exit access chdir
        chmod chown chroot close closerange defpath devnull dup dup2 environ environb eventfd eventfd_read
        eventfd_write execv execve fchdir fchmod fchown fdopen fork fsdecode fsencode fspath fstat fstatvfs fsync
        ftruncate fwalk get_blocking get_terminal_size getcwd getcwdb getegid geteuid getgrouplist getgroups getpgrp
        getpid getppid getpriority getsid getuid isatty kill killpg link listdir lseek lstat makedev makedirs mkdir
        mkfifo mknod open openpty path pathsep pipe pipe2 posix_fallocate posix_spawn pread pwrite pwritev read
        readlink rename replace rmdir scandir sched_getaffinity sched_getscheduler sched_yield set_blocking
        set_inheritable seteuid setgroups setpriority setresgid setresuid setsid splice stat stat_result statvfs
        strerror symlink sync sysconf tcgetpgrp truncate ttyname umask uname unlink urandom utime waitid waitpid
        waitstatus_to_exitcode write writev readv preadv major EFD_SEMAPHORE
        setns unshare CLONE_FILES CLONE_NEWIPC CLONE_NEWNET CLONE_NEWNS CLONE_NEWUSER CLONE_NEWUTS
        timerfd_create timerfd_settime TFD_CLOEXEC TFD_NONBLOCK
        CLONE_NEWPID O_ASYNC ST_NOATIME ST_RELATIME WCONTINUED WIFCONTINUED WIFEXITED WUNTRACED get_inheritable getpgid
        setpgid tcsetpgrp getresgid getresuid
    """,
    "resource": (
        "RLIMIT_AS RLIMIT_CPU RLIMIT_DATA RLIMIT_FSIZE RLIMIT_MEMLOCK RLIMIT_NOFILE RLIM_INFINITY getrlimit setrlimit"
    ),
    "select": """
        EPOLLERR EPOLLET EPOLLHUP EPOLLIN EPOLLONESHOT EPOLLOUT EPOLLPRI EPOLLRDHUP PIPE_BUF POLLERR POLLHUP POLLIN
        POLLOUT POLLRDHUP epoll poll select
    """,
    "signal": """
        ITIMER_REAL NSIG SIGABRT SIGALRM SIGBUS SIGCHLD SIGCONT SIGFPE SIGHUP SIGILL SIGINT SIGKILL SIGPIPE SIGPROF
        SIGQUIT SIGSEGV SIGSYS SIGTERM SIGTRAP SIGTSTP SIGTTIN SIGURG SIGUSR1 SIGUSR2 SIGVTALRM SIGWINCH SIGXFSZ
        SIG_BLOCK SIG_DFL SIG_IGN SIG_SETMASK SIG_UNBLOCK Signals alarm default_int_handler getsignal
        pthread_kill pthread_sigmask raise_signal set_wakeup_fd setitimer siginterrupt signal sigwait strsignal
        valid_signals SIGIO SIGSTOP SIGTTOU sigpending sigtimedwait
    """,
    "socket": """
        AF_INET AF_INET6 AF_NETLINK AF_PACKET AF_UNIX AF_UNSPEC AI_NUMERICHOST AddressFamily CMSG_SPACE
        IPPROTO_ICMP IPPROTO_ICMPV6 IPPROTO_IGMP IPPROTO_IP IPV6_PKTINFO IPV6_RECVPKTINFO IP_ADD_MEMBERSHIP
        IP_MULTICAST_LOOP IP_MULTICAST_TTL SO_BROADCAST IPPROTO_RAW SO_MARK
        IPPROTO_IPV6 IPPROTO_TCP IPPROTO_UDP IPV6_TCLASS IPV6_UNICAST_HOPS IPV6_V6ONLY IP_TOS IP_TTL MSG_CMSG_CLOEXEC
        MSG_CTRUNC MSG_DONTWAIT MSG_ERRQUEUE MSG_MORE MSG_NOSIGNAL MSG_OOB MSG_PEEK MSG_TRUNC MSG_WAITALL
        NETLINK_ROUTE SCM_RIGHTS SHUT_RD SHUT_RDWR SHUT_WR SOCK_CLOEXEC SOCK_DGRAM SOCK_NONBLOCK SOCK_RAW SOCK_SEQPACKET
        SOCK_STREAM SOL_SOCKET SOMAXCONN SO_ACCEPTCONN SO_DOMAIN SO_ERROR SO_KEEPALIVE SO_LINGER SO_OOBINLINE
        SO_PASSCRED SO_PEERCRED SO_PRIORITY SO_RCVBUF SO_RCVTIMEO SO_REUSEADDR SO_REUSEPORT SO_SNDBUF SO_SNDTIMEO
        SO_TYPE SocketKind TCP_CONGESTION TCP_CORK TCP_DEFER_ACCEPT TCP_FASTOPEN TCP_INFO TCP_KEEPCNT TCP_KEEPIDLE
        TCP_KEEPINTVL TCP_MAXSEG TCP_NODELAY TCP_QUICKACK TCP_USER_TIMEOUT create_connection create_server dup
        getaddrinfo gethostname has_dualstack_ipv6 htons if_indextoname if_nameindex if_nametoindex inet_aton inet_ntoa
        inet_ntop CMSG_LEN SCM_CREDENTIALS inet_pton recv_fds send_fds sethostname socket socketpair TCP_SYNCNT
    """,
    "termios": """
        FIONREAD ICANON OPOST TCSADRAIN TCSAFLUSH TCSANOW TIOCGWINSZ TIOCSCTTY TIOCSWINSZ VEOF VINTR VQUIT VSUSP error
        tcgetattr tcsetattr tcsetwinsize TCIFLUSH TCOOFF TCOON VERASE tcflow tcflush tcgetwinsize
    """,
    "time": """
        CLOCK_BOOTTIME CLOCK_MONOTONIC clock_gettime clock_gettime_ns monotonic monotonic_ns process_time sleep
        strftime thread_time time
    """,
}
FILLED = {f"{module.__name__.lstrip('_')}.{name}" for module, names in stdlib_gaps.NAMES.items() for name in names}
REMOVE_FILLED = f"""
import _signal, _socket, fcntl, os, signal
for name in {sorted(FILLED)}:
    module, _, name = name.partition(".")
    vars(globals()[module]).pop(name, None)
vars(_signal).pop("pidfd_send_signal", None)
vars(_socket).pop("TCP_NOTSENT_LOWAT", None)
"""
CONNECT = (
    "import socket; server = socket.create_server(('', 80)); socket.create_connection(('me', 80)); server.accept()"
)


def used_names(source: str) -> Iterator[str]:
    """Yield each name that the source takes from those modules. A computed name is yielded as its expression."""
    nodes = list(ast.walk(ast.parse(source)))
    imports = (alias for node in nodes if isinstance(node, ast.Import) for alias in node.names)
    # `_socket` and `_signal` have the same names as their wrappers.
    modules = {alias.asname or alias.name: alias.name.lstrip("_") for alias in imports}
    modules = {local: module for local, module in modules.items() if module in ALWAYS_PRESENT}
    for node in nodes:
        match node:
            case ast.ImportFrom(str(module), aliases, 0) if module.lstrip("_") in ALWAYS_PRESENT:
                yield from (f"{module.lstrip('_')}.{alias.name}" for alias in aliases)
            case ast.Attribute(ast.Name(local), name) if local in modules:
                yield f"{modules[local]}.{name}"
            case ast.Call(ast.Name("getattr"), [ast.Name(local), name]) if local in modules:
                yield f"{modules[local]}.{ast.unparse(name)}"


@pytest.fixture(scope="module")
def uses() -> dict[Path, set[str]]:
    return {path: set(used_names(path.read_text())) for path in Path(appswitch.__file__).parent.rglob("*.py")}


def test_each_form_of_use_is_found() -> None:
    source = "import _socket, os as o\nfrom fcntl import A\no.b()\ngetattr(_socket, c)\ngetattr(o, 'd', None)"
    assert set(used_names(source)) == {"fcntl.A", "os.b", "socket.c"}


def test_the_source_uses_no_name_that_an_old_build_lacks(uses) -> None:
    known = FILLED | {f"{module}.{name}" for module, names in ALWAYS_PRESENT.items() for name in names.split()}
    assert {str(path): names - known for path, names in uses.items() if names - known} == {}


@pytest.mark.parametrize("earlier", ["", "del sys.modules['signal']"], ids=["imported before", "imported after"])
def test_a_name_is_filled_both_in_a_wrapper_and_in_the_module_behind_it(earlier: str) -> None:
    check = "import appswitch.linux, signal; assert signal.pidfd_send_signal is _signal.pidfd_send_signal"
    subprocess.run([sys.executable, "-c", f"import sys\n{REMOVE_FILLED}{earlier}\n{check}"], check=True)


def test_filled_constants_have_the_values_of_this_build() -> None:
    for module, names in stdlib_gaps.NAMES.items():
        constants = {name: value for name, value in names.items() if isinstance(value, int)}
        assert {name: getattr(module, name) for name in constants} == constants


@pytest.mark.extended
@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str, indirect=True)
def test_the_switch_works_without_the_newer_names(new_switch: Callable[..., Switch], tmp_path, python: str) -> None:
    (tmp_path / "sitecustomize.py").write_text(REMOVE_FILLED)
    switch = new_switch(env={"PYTHONPATH": str(tmp_path)})
    switch.up()
    switch.up("--upgrade")
    switch.check([python, "-c", f"{CONNECT}; import os; assert not hasattr(os, 'P_PIDFD')"], name="me", status=0)
