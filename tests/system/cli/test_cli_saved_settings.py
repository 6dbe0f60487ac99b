"""Which options of an earlier `up` hold, and which differ from a running switch's."""

from pathlib import Path

import pytest

from appswitch.cli.commands import up
from appswitch.cli.parsing import options
from appswitch.cli.settings import already_up, sources, startup
from appswitch.cli.settings import saved as saved_settings
from appswitch.control.paths import RunDir
from appswitch.switch.settings.spec import SWITCH_SETTINGS


def given(folder: Path, text: str) -> sources.Config:
    """`text` has flags, VARIABLE=value, and setting=value for the file, or other:setting=value for another file."""
    flags = [word for word in text.split() if word.startswith("--")]
    pairs = dict(word.removeprefix("other:").split("=") for word in text.split() if word not in flags)
    file = folder / ("other" if "other:" in text else "usual")
    file.write_text("".join(f'{name} = "{value}"\n' for name, value in pairs.items() if name.islower()))
    environ = {f"APPSWITCH_{name}": value for name, value in pairs.items() if name.isupper()}
    return sources.collect(options.read(up.COMMAND, [f"--config={file}", *flags]), environ, 1000)


@pytest.mark.parametrize(
    ("before", "now", "expected"),
    [
        ("--egress=deny", "", {"egress": "deny"}),
        ("EGRESS=deny", "", {"egress": "deny"}),
        ("other:egress=deny", "", {"egress": "deny"}),
        ("egress=deny", "", {}),
        ("--log-level=debug", "LOG_LEVEL=", {}),  # a restriction is not cleared so: see test_empty_values.py
        ("--egress=deny", "egress=allow", {"egress": "allow"}),
        ("--egress=deny egress=allow", "egress=allow", {"egress": "deny"}),
        ("--egress=deny egress=allow", "egress=gateway", {"egress": "gateway"}),
        ("--egress=deny egress=allow", "--egress=allow egress=allow", {"egress": "allow"}),
        ("gateway=lo --proxy-protocol=192.0.2.0/24", "", {}),
        ("--socket-mode=0666", "--socket-group=7", {"socket-group": "7"}),
    ],
)
def test_saved_options_are_merged_into_later_starts(
    tmp_path: Path, before: str, now: str, expected: dict[str, str]
) -> None:
    saved = saved_settings.merge(given(tmp_path, before), {}).options
    for _ in range(2):
        settings, saved, *_ = saved_settings.merge(given(tmp_path, now), saved)
        assert {setting.key: texts[0] for setting, texts in settings.given.items()} == expected


def test_every_option_is_restored_and_compared(tmp_path: Path) -> None:
    everything = (
        "--range=10.9.0.0/16 --outside-address=10.9.1.1 "
        "--per-user=3 --workers=9 --socket-mode=0666 --socket-group=7 --share=b,a --egress=deny "
        "--resolver=127.0.0.9 --egress-gateway --gateway=lo --gateway-allow=7 --gateway-connections=3 --metrics=9742 "
        "--proxy-protocol=192.0.2.0/24 --log-level=debug --transport=tcp --dns-forward=allowed --failover-grace=off "
        f"--egress-proxy=me@proxy.test:3128 --egress-proxy-password-file={tmp_path}/password"
    )
    (tmp_path / "password").write_text("secret")
    run_dir, names = RunDir(str(tmp_path)), {setting.key for setting in SWITCH_SETTINGS}

    def start(text: str, saved: dict) -> already_up.RunningSwitch:
        settings, saved, *_ = saved_settings.merge(given(tmp_path, text), saved)
        values = startup.standalone(settings, run_dir, 1000).comparable()
        return already_up.RunningSwitch(run_dir, values, saved, None)

    def different(first: str, second: str, *reset: str) -> set[str]:
        return set(already_up.compare(start(first, {}), given(tmp_path, second), reset).different)

    assert start("", start(everything, {}).options) == start(everything, {})
    assert different("", everything) == different(everything, "", "all") == names
    assert different(everything, everything.replace("b,a", "a,b")) == different(everything, "") == set()
    assert different("egress=deny", "") == different("", "EGRESS=deny") == {"egress"}
