"""Lists the CPython test modules to run, and the tests to exclude both natively and under AppSwitch."""

from dataclasses import dataclass

PYTHON = "/usr/bin/python3.11"
PACKAGE = "libpython3.11-testsuite"
"""The Debian package of the tests, which need Debian's interpreter of the same version."""

#: The slowest modules come first, to keep all processors busy until the end.
MODULES = (
    "test_asyncio",
    "test_multiprocessing_spawn",
    "test_multiprocessing_forkserver",
    "test_multiprocessing_fork",
    "test_socket",
    "test_xmlrpc",
    "test_imaplib",
    "test_logging",
    "test_ssl",
    "test_selectors",
    "test_poll",
    "test_eintr",
    "test_multiprocessing_main_handling",
    "test_ftplib",
    "test_poplib",
    "test_smtplib",
    "test_nntplib",
    "test_telnetlib",
    "test_httplib",
    "test_httpservers",
    "test_urllib2_localnet",
    "test_socketserver",
    "test_docxmlrpc",
    "test_select",
    "test_epoll",
    "test_asyncore",
    "test_asynchat",
)

#: The test resources that a module requires. No test needs the Internet: test_socketserver uses only loopback.
_RESOURCES = {"test_socketserver": ("network",)}

#: AppSwitch does not virtualize vsock(7), and its tests hang natively on some virtual machines.
_LEFT_OUT = ("VSOCK",)


@dataclass(frozen=True)
class Part:
    """A selection of a module's tests: those whose id starts with one of `only` and contains none of `without`. Ids
    omit the leading `test.`.
    """

    module: str
    only: tuple[str, ...] = ()
    without: tuple[str, ...] = ()

    @property
    def words(self) -> list[str]:
        """The arguments that pass this selection to runner.py."""
        return [
            *(f"resource={name}" for name in _RESOURCES.get(self.module, ())),
            *(f"only=test.{prefix}" for prefix in self.only),
            *(f"without={piece}" for piece in (*_LEFT_OUT, *self.without)),
        ]
