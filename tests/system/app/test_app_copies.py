"""Copies of an application side by side: worktrees, includes, and `strict`."""

import subprocess
from functools import partial

import pytest

from support.needs import need
from support.policies import apply, rule
from support.program import wait_until
from system.app.fixtures import folder_on, roots_host
from system.app.folders import browse

pytestmark = pytest.mark.slow

__all__ = ["folder_on", "roots_host"]

SHOP = """
    [web]
    run = "SERVE 5173"
    open = 5173
    needs = ["db", "pay"]
    [db]
    run = "SERVE 6379"
    [pay]
    app = "../payments"
"""
PAYMENTS = """
    [api]
    run = "SERVE 0.0.0.0:80"
    [db]
    run = "SERVE 6379"
    [ledger]
    app = "ledger"
"""


@pytest.fixture
def folder(folder_on, roots_host):
    return partial(folder_on, roots_host)


@pytest.mark.extended
def test_worktrees_and_their_includes_share_nothing(folder, roots_host):
    shop = folder("shop", SHOP)
    folder("payments", PAYMENTS)
    folder("payments/ledger", "web: SERVE 0.0.0.0:8000", "Procfile")
    git = [need("git"), "-C", shop.path, "-c", "user.name=Test", "-c", "user.email=test@example.invalid"]
    shop.path.chmod(0o755)
    subprocess.run(["chown", "0", shop.path], check=True)
    for words in (["init", "-q"], ["add", "."], ["commit", "-qm", "Start"], ["worktree", "add", "-q", "../Fix"]):
        subprocess.run([*git, *words], check=True)
    roots_host.mode.program_owner.give(shop.path)
    fix = folder("Fix")
    (fix.path / "deep").mkdir()
    assert shop.app("up", "-d").stdout.split() == [
        "http://ledger-pay-shop.localhost:8000",
        "http://shop.localhost:5173",
    ]
    assert "http://fix-shop.localhost:5173" in fix.app("up", "-d", cwd=fix.path / "deep").stdout.split()
    for copy, name in ((shop, "shop"), (fix, "fix.shop")):
        assert browse(roots_host, name, 5173) == (200, f"{name}/web#1")
        assert copy.ask("6379", "5173>pay:80", "pay.shop:80", "pay:80>6379", "pay:80>ledger:8000", "pay:6379") == [
            f"{name}/db#1",
            f"pay.{name}/pay/api#1",
            f"pay.{name}/pay/api#1",
            f"pay.{name}/pay/db#1",
            f"ledger.pay.{name}/pay/ledger/web#1",
            "ConnectionRefusedError",  # what listens on loopback stays private
        ]
    assert {line.split()[0] for line in shop.app("ps", "--all").stdout.splitlines()} == {"APP", "shop", "fix.shop"}
    assert "is a copy of" in fix.app("down", "--as", "shop", status=1).stderr
    fix.app("down", "pay")
    assert fix.ask("pay:80") == ["gaierror"]
    subprocess.run(["rm", "-rf", fix.path], check=True)
    shop.app("down", "--as", "fix.shop")
    assert fix.parts_left() == []
    assert browse(roots_host, "fix.shop", 5173)[0] == 404
    assert browse(roots_host, "shop", 5173)[0] == 200


@pytest.mark.extended
def test_two_folders_never_share_a_name(folder, roots_host):
    first, second = (folder(f"{parent}/twin", '[db]\nrun = "SERVE 6379"') for parent in "ab")
    first.app("up", "-d")
    for words, status in ((["up", "-d"], 1), (["run", "--", "true"], 125), (["restart"], 1)):
        assert f"is in use by {first.path}/app.toml: give this copy" in second.app(*words, status=status).stderr
    elsewhere = {"XDG_STATE_HOME": str(second.path)}
    assert f"is in use by {first.path}/app.toml" in second.app("up", "-d", status=1, env=elsewhere).stderr
    as_root = roots_host.control("app", "up", "-d", "--file", str(second.path), status=1)
    assert "in use by user" in as_root.stderr
    assert "is not running" in second.app("down").stderr
    assert second.events() == []
    second.app("up", "-d", "--as", "Other")
    assert (first.ask("6379"), second.ask("6379")) == (["twin/db#1"], ["other/db#1"])
    second.app("down")
    assert (second.parts_left(), len(first.parts_left())) == ([], 1)


@pytest.mark.security
def test_strict_allows_only_needs_and_never_more_than_the_policy(folder, roots_host, python):
    text = """
        strict = true
        [web]
        run = "SERVE 80"
        needs = ["api"]
        [api]
        run = "SERVE 81"
        needs = ["db", "pay", "mail"]
        [db]
        run = "SERVE 0.0.0.0:82"
        [pay]
        app = "pay"
        [mail]
        app = { name = "postbox" }
    """
    shop, postbox = folder("tiers", text), folder("postbox", '[smtp]\nrun = "SERVE 0.0.0.0:25"')
    folder("tiers/pay", '[api]\nrun = "SERVE 0.0.0.0:80"\n[db]\nrun = "SERVE 82"')
    up = shop.start("up", "-d")
    wait_until(lambda: shop.ps().get("api", {}).get("detail") == "for postbox to listen", lambda: f"{shop.ps()}")
    postbox.app("up", "-d")
    exit_code = up.wait()  # the setting `restart` acts at the first assertion, and must not interrupt this command
    assert exit_code == 0, up
    allowed = {"80>81": "tiers/api#1", "81>82": "tiers/db#1", "81>pay:80": "pay.tiers/pay/api#1"}
    allowed |= {"81>mail:25": "postbox/smtp#1", "pay:80>82": "pay.tiers/pay/db#1"}
    denied = ["80>82", "82>81", "80>pay:80", "80>mail:25", "pay:80>tiers:82", "pay:80>postbox:25"]
    assert shop.ask(*allowed, *denied) == [*allowed.values(), *["PermissionError"] * len(denied)]
    apply(roots_host, 'default = "allow"\n' + rule("deny", "", "port = 82"))
    assert shop.ask("81>82", "80>pay:80", "80>81") == ["PermissionError", "PermissionError", "tiers/api#1"]
    roots_host.cli("policy", "rollback", "0")
    shop.write("app.toml", text.replace("strict = true", ""))
    shop.app("up", "-d")
    assert "PermissionError" not in shop.ask(*denied)
