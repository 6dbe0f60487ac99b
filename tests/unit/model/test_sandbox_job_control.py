"""How a sandbox's command relates to its caller's process group."""

import pytest

from appswitch.model.sandbox.job_control import OWN_GROUP, OWN_SESSION, SHARED_GROUP, JobFacts, arrangement

pytestmark = pytest.mark.security

IN_SCRIPT = JobFacts(is_interactive=True, leads_group=False, has_signal_scope=True, outlasts_terminal=False)


@pytest.mark.parametrize(
    ("changes", "command", "expected"),
    [
        ({}, "make", SHARED_GROUP),
        ({}, "sh -ec true", SHARED_GROUP),
        ({}, "bash script", SHARED_GROUP),
        ({}, "/bin/zsh -l --no-rcs", OWN_GROUP),
        ({"leads_group": True}, "make", OWN_GROUP),
        ({"leads_group": True, "is_interactive": False}, "bash", SHARED_GROUP),
        ({"has_signal_scope": False}, "make", OWN_SESSION),
        ({"has_signal_scope": False, "leads_group": True}, "make", OWN_GROUP),
        ({"outlasts_terminal": True, "leads_group": True}, "bash", OWN_SESSION),
    ],
)
def test_the_arrangement(changes, command, expected):
    assert arrangement(IN_SCRIPT._replace(**changes), command.split()) == expected
