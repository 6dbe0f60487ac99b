"""Policies for tests."""

import re
import subprocess
from pathlib import Path

from appswitch.model.policy.document.reader import read
from appswitch.table.store import Table
from support.switch import Switch
from system.service.acting import Actor

ALLOWED, DENIED = ("hello", "?"), ("EACCES", "EHOSTUNREACH")
SERVE = "greet(listen(80), 'hello'); u = udp(80); echo(u)"


def rule(action: str, client: str = "", server: str = "") -> str:
    """Four lines."""
    return f"[[rule]]\nfrom = {{ {client} }}\nto = {{ {server} }}\naction = '{action}'\n"


def owner(claim: str, by: str) -> str:
    """Three lines."""
    return f"[[owner]]\n{claim}\nby = {{ {by} }}\n"


def for_a_shared_switch() -> str:
    """Return the policy that the manual recommends where it introduces the group appswitch."""
    page = (Path(__file__).parents[2] / "docs/installing.md").read_text()
    [text] = re.findall(r"^```toml\n(.*?)^```", page, re.DOTALL | re.MULTILINE)
    return str(text)


def enforce(table: Table, text: str, title: str = "policy 1") -> None:
    """Put a policy in force in one table, without a version that other hosts could fetch."""
    document = read(text)
    owners = document.policy(title).owners
    table.policy.put(title, document.compiled, document.default, document.default_line, owners)


def apply(switch: Switch, text: str, *options: str, status: int = 0, **keywords) -> subprocess.CompletedProcess[str]:
    path = switch.base / "p.toml"
    path.write_text(text)
    path.chmod(0o644)
    return switch.control("policy", "apply", str(path), *options, status=status, **keywords)


def outcome(client: Actor, host: str) -> tuple[str, str]:
    """By TCP and by UDP."""
    return client(f"outcome_of(lambda: read_all(call('{host}', 80)))"), client(f"ask('{host}', 80)")
