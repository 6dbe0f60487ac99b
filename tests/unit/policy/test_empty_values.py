"""An empty value never silently lifts a restriction."""

import pytest

from appswitch.cli.commands import run, up
from appswitch.cli.parsing import options
from appswitch.cli.profiles import merging
from appswitch.cli.settings.sources import collect
from appswitch.control.errors import SwitchError
from appswitch.features.containers.engines.facts import Facts
from appswitch.features.containers.runtime.options import empty_value_warnings
from appswitch.model.options import run_arguments
from appswitch.model.policy.document.reader import Invalid, read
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


@pytest.mark.parametrize(("text", "warns"), [("egress = 'deny'", True), ("", False)])
def test_an_empty_variable_warns_if_it_hides_a_value(tmp_path, capfd, text, warns):
    assert settings(tmp_path, text, APPSWITCH_EGRESS="").egress == "allow"
    assert ("APPSWITCH_EGRESS is empty" in capfd.readouterr().err) == warns


@pytest.mark.parametrize("key", ["egress-allow", "egress", "ports", "tag.group"])
def test_an_empty_label_or_annotation_gives_a_warning(key):
    label = f"appswitch.{key}"
    for facts in (Facts("web", labels={label: ""}), Facts("web", annotations={label: ""})):
        [warning] = empty_value_warnings(facts)
        assert warning.startswith(f"{label} is empty")
    assert not empty_value_warnings(Facts("web", labels={label: ""}, annotations={label: "none"}))
    overridden = Facts("web", labels={label: "none"}, image_labels={label: "none"}, annotations={label: ""})
    assert empty_value_warnings(overridden)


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
