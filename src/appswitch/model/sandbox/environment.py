"""Decides which environment variables reach a program in a sandbox. Any other may hold a secret.

The variables of `--env-prefix` take effect only inside the sandbox, so they cannot influence `run` itself.
"""

#: This is set to 1 in every sandbox.
MARKER = "APPSWITCH_SANDBOX"
#: The variables of an application's files pass `run` under this prefix. Otherwise one such as LD_PRELOAD or PATH would
#: act on `run` itself, before it is confined.
APPLICATION_PREFIX = "APPSWITCH_SET_"
#: These name the certificates that the user trusts. Their files are readable in the sandbox.
#: A variable that names a client's certificate, such as GIT_SSL_CERT, does not belong here: that file may hold a key.
CERTIFICATES = (
    *("SSL_CERT_FILE", "SSL_CERT_DIR", "NIX_SSL_CERT_FILE", "CURL_CA_BUNDLE", "GIT_SSL_CAINFO", "GIT_SSL_CAPATH"),
    *("REQUESTS_CA_BUNDLE", "PIP_CERT", "NODE_EXTRA_CA_CERTS", "NPM_CONFIG_CAFILE", "npm_config_cafile"),
    *("YARN_HTTPS_CA_FILE_PATH", "DENO_CERT", "CARGO_HTTP_CAINFO", "BUNDLE_SSL_CA_CERT", "COMPOSER_CAFILE"),
    *("HEX_CACERTS_PATH", "AWS_CA_BUNDLE", "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH"),
)
#: These name folders that are private in the sandbox, like the home folder.
PRIVATE_FOLDERS = ("XDG_RUNTIME_DIR", "XDG_CACHE_HOME", "XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_STATE_HOME")
_SESSION = ("PATH", "HOME", "USER", "LOGNAME", "SHELL", "PWD", "EDITOR", "VISUAL", "PAGER", "CI")
_TERMINAL = (
    "TERM",
    "TERMINFO",
    "TERMINFO_DIRS",
    "COLORTERM",
    "TERM_PROGRAM",
    "COLUMNS",
    "LINES",
    "NO_COLOR",
    "FORCE_COLOR",
)
_LOCALE = ("LANG", "LANGUAGE", "TZ", "LOCALE_ARCHIVE")
_LOCALE_CATEGORIES = (
    *("LC_ALL", "LC_ADDRESS", "LC_COLLATE", "LC_CTYPE", "LC_IDENTIFICATION", "LC_MEASUREMENT", "LC_MESSAGES"),
    *("LC_MONETARY", "LC_NAME", "LC_NUMERIC", "LC_PAPER", "LC_TELEPHONE", "LC_TIME"),
)
_TOOLS = (
    *("VIRTUAL_ENV", "JAVA_HOME", "GOROOT", "PYENV_ROOT", "PYENV_VERSION", "RUSTUP_HOME", "RUSTUP_TOOLCHAIN"),
    *("CONDA_PREFIX", "CONDA_DEFAULT_ENV", "HOMEBREW_PREFIX", "VOLTA_HOME", "GEM_HOME", "GEM_PATH"),
    "PLAYWRIGHT_BROWSERS_PATH",
)
_GIT = ("GIT_AUTHOR_NAME", "GIT_AUTHOR_EMAIL", "GIT_COMMITTER_NAME", "GIT_COMMITTER_EMAIL")
PASSED = (*_SESSION, *_TERMINAL, *_LOCALE, *_LOCALE_CATEGORIES, *PRIVATE_FOLDERS, *CERTIFICATES, *_TOOLS, *_GIT)


def check_name(name: str) -> None:
    """Raise ValueError unless a value of --pass-env is a variable's name. The message follows the option's name."""
    if "=" in name:  # the value is not shown, because it may be a secret
        name = name.partition("=")[0][:80]
        raise ValueError(f"takes a name without a value: export {name!r}, and give only its name")
    if not name or not name.isprintable() or any(character in name for character in " ,*$"):
        raise ValueError(f"takes the name of one variable, not {name[:80]!r}: repeat the option for each")


def filtered(inherited: dict[bytes, bytes], also: list[str]) -> dict[bytes, bytes]:
    """Return the program's environment. `also` has the names of --pass-env."""
    names = {name.encode(errors="surrogateescape") for name in (*PASSED, *also)}
    return {name: value for name, value in inherited.items() if name in names} | {MARKER.encode(): b"1"}


def unprefixed(inherited: dict[bytes, bytes], prefix: str) -> dict[bytes, bytes]:
    """Return the variables whose names start with the prefix of --env-prefix, without that."""
    start = prefix.encode(errors="surrogateescape")
    return {name[len(start) :]: value for name, value in inherited.items() if name.startswith(start) and name != start}
