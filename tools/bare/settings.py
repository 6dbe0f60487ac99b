"""Chooses which of this machine's settings the bare system gets: only those that lead to its package sources."""

import ast
import re
from collections.abc import Mapping

#: Where the bare system has the certificates that this machine trusts.
CERTIFICATES = "/etc/ssl/machine.pem"

_PIP_KEYS = ("index-url", "extra-index-url", "trusted-host", "proxy", "timeout", "default-timeout", "retries")
#: The sections of `pip config list`. Later ones override earlier ones.
_PIP_SECTIONS = ("global", "install", ":env:")
_APT_KEYS = re.compile(r"Acquire::(https?::(Proxy[ :]|Timeout)|Retries|ForceIPv|Check-)", re.IGNORECASE)
_VARIABLES = re.compile("(http|https|no)_proxy|TERM|APPSWITCH_TEST_JOBS|PYTEST_ARGS", re.IGNORECASE)


def pip_settings(listing: str) -> dict[str, str]:
    """Return the settings that apply to `pip install`, given the output of `pip config list`."""
    entries = re.findall(r"(?m)^([^.=\n]+)\.([\w-]+)=(.+)$", listing)
    return {
        key: ast.literal_eval(value) for wanted in _PIP_SECTIONS for section, key, value in entries if section == wanted
    }


def environment(outside: Mapping[str, str], pip: Mapping[str, str]) -> dict[str, str]:
    """Return the variables for the bare system. Indexes in local folders are left out, because it cannot see them."""
    variables = {name: value for name, value in outside.items() if _VARIABLES.fullmatch(name)}
    for key in _PIP_KEYS:
        if remote := [word for word in pip.get(key, "").split() if not word.startswith(("file:", "/"))]:
            variables[f"PIP_{key.upper().replace('-', '_')}"] = " ".join(remote)
    return variables | {"PIP_CERT": CERTIFICATES, "SSL_CERT_FILE": CERTIFICATES, "LANG": "C.UTF-8"}


def apt_configuration(dump: str) -> str:
    """Return the bare system's apt.conf, given the output of `apt-config dump`."""
    lines = [*filter(_APT_KEYS.match, dump.splitlines()), f'Acquire::https::CaInfo "{CERTIFICATES}";']
    return "".join(f"{line}\n" for line in lines)
