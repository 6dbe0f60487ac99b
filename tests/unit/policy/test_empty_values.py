"""Neither an empty value nor a privileged container silently lifts a restriction."""

from functools import partial

import pytest

from appswitch.cli.commands import run, up
from appswitch.cli.parsing import options
from appswitch.cli.profiles import merging
from appswitch.cli.settings import saved
from appswitch.cli.settings.sources import collect
from appswitch.cluster.router.membership import ENVIRONMENT, SavedOption
from appswitch.control.errors import SwitchError
from appswitch.features.containers.engines.facts import Facts
from appswitch.features.containers.runtime import native
from appswitch.features.containers.runtime.options import decide, empty_value_warnings
from appswitch.model.identity import Refusal
from appswitch.model.options import run_arguments
from appswitch.model.policy.document.reader import Invalid, read
from appswitch.model.policy.verdict import Access
from appswitch.switch.program_request import check_request
from appswitch.switch.settings.spec import SETTINGS
from support.policies import owner, rule


@pytest.fixture
def with_profile(tmp_path, monkeypatch):
    """Return a function that gives a program's options for a profile's text and further arguments."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    (tmp_path / "appswitch/profiles").mkdir(parents=True)

    def program_options(text, *arguments):
        (tmp_path / "appswitch/profiles/agent.toml").write_text(text)
        values = options.read(run.COMMAND, list(arguments))
        merging.apply("agent", values, run.COMMAND.options)
        return check_request(run_arguments.spec_of(values).request()).options

    return program_options


def settings(folder, text, *arguments, **variables):
    (folder / "settings.toml").write_text(text)
    return collect(options.read(up.COMMAND, [f"--config={folder}/settings.toml", *arguments]), variables, 0)


def test_an_empty_list_in_a_profile_allows_nothing(with_profile):
    assert with_profile("egress-allow = []").egress_allow == "none"
    assert with_profile("egress-allow = []\nsandbox = true\negress = 'allow'").egress_allow == "none"
    assert with_profile("egress-allow = []", "--egress-allow=example.com").egress_allow == "example.com"
    assert with_profile("weight = 2").egress_allow == ""


@pytest.mark.parametrize(("text", "warns"), [("", True), ("# sandbox = true", True), ("sandbox = false", False)])
def test_a_profile_without_keys_gives_a_warning(with_profile, capfd, text, warns):
    with_profile(text)
    assert ("agent.toml has no keys" in capfd.readouterr().err) == warns


@pytest.mark.parametrize("key", sorted(SETTINGS.keys() - {"range"}))
def test_an_empty_string_in_the_settings_file_is_refused(tmp_path, key):
    with pytest.raises(SwitchError, match=f"settings.toml: {key}"):
        settings(tmp_path, f"{key} = ''")


def test_a_flag_without_a_value_is_true(tmp_path):
    assert settings(tmp_path, "", "--egress-gateway").egress_gateway


@pytest.mark.parametrize("empty", ["", " "])
def test_an_empty_variable_does_not_lift_a_restriction(tmp_path, empty):
    with pytest.raises(SwitchError, match=r"APPSWITCH_EGRESS is empty.* egress in .*settings.toml"):
        settings(tmp_path, "egress = 'deny'", APPSWITCH_EGRESS=empty)
    assert settings(tmp_path, "egress = 'deny'", "--egress=gateway", APPSWITCH_EGRESS=empty).egress == "gateway"
    config, last = settings(tmp_path, "", APPSWITCH_EGRESS=empty), {"egress": SavedOption(("deny",), ENVIRONMENT)}
    with pytest.raises(SwitchError, match=r"APPSWITCH_EGRESS is empty.* the saved --egress deny"):
        saved.merge(config, last)
    assert saved.merge(config, last, ["egress"]).config.egress == saved.merge(config, {}).config.egress == "allow"


def test_an_empty_variable_warns_if_it_hides_another_value(tmp_path, capfd):
    assert settings(tmp_path, "log-level = 'debug'", APPSWITCH_LOG_LEVEL="").log_level == "info"
    assert "APPSWITCH_LOG_LEVEL is empty" in capfd.readouterr().err


@pytest.mark.parametrize("key", ["egress-allow", "egress", "ports", "tag.group"])
def test_an_empty_label_or_annotation_is_refused(key):
    label = f"appswitch.{key}"
    for facts in (Facts("web", labels={label: ""}, image_labels={}), Facts("web", annotations={label: ""})):
        with pytest.raises(Refusal, match=f"{label} is empty"):
            decide(facts)
    cleared = Facts("web", labels={label: ""}, image_labels={label: "none"})
    if key in ("egress", "ports"):
        with pytest.raises(Refusal, match=f"{label} is empty"):
            decide(cleared)
    else:  # nothing else clears the image's value
        assert decide(cleared).plain
        assert empty_value_warnings(cleared)[0].startswith(f"{label} is empty")


@pytest.mark.parametrize(
    ("policy", "default_egress", "restriction"),
    [
        (None, "allow", ""),
        (None, "deny", "egress = deny"),
        ("default = 'deny'", "allow", "the policy"),
        (rule("deny", "name = 'vpn'"), "allow", "the policy"),
        (rule("deny", server="domain = 'a.test'"), "allow", "the policy"),
        (rule("deny", "name = 'web'", "name = 'vpn'"), "allow", "the policy"),
        (rule("deny", "name = 'web'") + rule("deny", server="name = 'db'") + rule("audit"), "allow", ""),
    ],
)
def test_a_privileged_container_is_refused_if_it_would_escape_a_restriction(policy, default_egress, restriction):
    plain, access = decide(Facts("vpn"), scoped=True), Access(policy and read(policy).policy("policy 1"))
    find = partial(native.restriction_of, plain, default_egress, access, inherits_egress=False)
    config = {"process": {"capabilities": {"bounding": ["CAP_NET_ADMIN"]}}}
    mode = partial(native.decide, plain, config, firewalled=False, find_restriction=find)
    assert bool(mode(on_host=True).warning) == bool(restriction)
    if restriction:
        with pytest.raises(Refusal, match=f"escape .*{restriction}"):
            mode(on_host=False)
    else:
        assert mode(on_host=False).native


@pytest.mark.parametrize("empty", ["[]", "''", "['']"])
def test_a_policy_refuses_every_empty_value(empty):
    client_keys = ("name", "ip", "tag", "user", "host", "outside")
    texts = [f"default = {empty}", owner("name = 'db'", "")]
    texts += [rule("allow", client=f"{key} = {empty}") for key in client_keys]
    texts += [rule("allow", server=f"{key} = {empty}") for key in (*client_keys, "domain", "port", "protocol")]
    texts += [f"[[rule]]\naction = 'allow'\n{side} = {empty}" for side in ("from", "to")]
    texts += [owner(f"{key} = {empty}", "host = 'a'") for key in ("name", "ip", "tag", "gateway")]
    texts += [owner("name = 'db'", by) for by in (f"host = 'a', user = {empty}", f"user = 0, host = {empty}")]
    for text in texts:
        with pytest.raises(Invalid, match=r"column \d+: (?!this is not TOML)"):
            read(text)
