"""Which program `policy suggest --allow-list` describes if the user names none."""

from appswitch.cli.commands.policy.allow_list import _choose


def test_the_warning_says_which_program_was_chosen_and_how_to_choose_another():
    flows = [{"client": "10.1.0.1", "program": number, "time": number} for number in (2, 3)]
    warnings = []
    assert _choose(None, flows, [], warnings) == "3"
    [warning] = warnings
    assert "only the most recent (program 3)" in warning
    assert warning.endswith("run `appswitch policy suggest --allow-list 2`")
