"""The probe for refused calls, under real seccomp filters."""

import pytest

from appswitch.linux.host import probe
from appswitch.linux.isolation import namespace, namespace_calls
from support import filtered, needs
from system.linux.children import in_child

pytestmark = pytest.mark.slow

#: Without these, there is no namespace in which to try the others.
FIRST_CALLS = ("unshare", "mount")


@pytest.mark.extended
@pytest.mark.parametrize("as_user", [True, False])
@pytest.mark.parametrize("action", ["errno", "kill"])
def test_exactly_the_refused_calls_are_found(action, as_user):
    def refused(calls):
        filtered.install(action, calls)
        return probe.refused_namespace_calls()

    needs.sandboxes()
    others = [name for name in namespace_calls.ALL if name not in FIRST_CALLS]
    for calls in (others[::2], others[1::2]):
        assert in_child(refused, calls, drop=as_user) == calls


@pytest.mark.parametrize("call", FIRST_CALLS)
def test_the_error_for_a_namespace_names_the_call(call):
    def enter():
        filtered.install("errno", [call])
        with pytest.raises(namespace.NamespaceError, match=f"this system refuses {call}"):
            namespace.enter(user=True)

    in_child(enter, drop=True)
