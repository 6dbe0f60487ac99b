"""Which copies `app up` keeps, replaces and leaves alone."""

import pytest

from appswitch.app.copy.reconcile import Decision, Existing, Misfit, Wanted, decide
from appswitch.app.store.records import Origin
from appswitch.linux.folder_id import FolderId

HERE = FolderId(1, 10, "aa")
SAME_INODE = FolderId(1, 10, "bb")
ELSEWHERE = FolderId(1, 20, "cc")
ORIGIN = Origin("/run/a", HERE, has_default_switch=True, has_default_name=True, has_default_file=True)
TARGET = Wanted("shop", "/src/shop/app.toml", ORIGIN)


def copy(**changes):
    origin = ORIGIN._replace(**{key: changes.pop(key) for key in Origin._fields if key in changes and key != "file"})
    return Existing(TARGET.name, TARGET.file, origin)._replace(**changes)


@pytest.mark.parametrize(
    "existing",
    [copy(), copy(run_dir="/tmp/b"), copy(has_runner=False), copy(folder=None), copy(has_default_name=False)],
)
def test_a_fitting_copy_is_kept(existing):
    assert decide(TARGET, [existing]) == Decision(0, {})


@pytest.mark.parametrize(
    ("existing", "reason"),
    [
        (copy(name="store"), Misfit.RENAMED),
        (copy(name="old", file="/src/old/app.toml", is_folder_gone=True), Misfit.MOVED),
        (copy(name="old", file="/mnt/old/app.toml", folder=ELSEWHERE, has_record_here=True), Misfit.MOVED),
        (copy(folder=SAME_INODE, is_folder_gone=True), Misfit.FOLDER_GONE),
        (copy(name="store", folder=SAME_INODE, is_folder_gone=True), Misfit.FOLDER_GONE),
        (copy(file="/old/shop/app.toml", folder=ELSEWHERE, is_folder_gone=True), Misfit.FOLDER_GONE),
        (copy(file="/src/shop/Procfile"), Misfit.OTHER_FILE),
        (copy(file="/src/shop/old.toml", has_default_file=False, is_file_gone=True), Misfit.OTHER_FILE),
        (copy(is_cut_off=True), Misfit.CUT_OFF),
        (copy(has_runner=False, run_dir="/tmp/b"), Misfit.KILLED),
    ],
)
def test_an_outdated_copy_is_replaced(existing, reason):
    assert decide(TARGET, [existing]) == Decision(None, {0: reason})


@pytest.mark.parametrize(
    "existing",
    [
        copy(name="second", has_default_name=False),
        copy(name="second", has_default_name=False, is_folder_gone=True, folder=SAME_INODE),
        copy(name="tools", file="/src/shop/tools.toml", has_default_file=False),
        copy(file="/other/shop/app.toml", folder=ELSEWHERE),
        copy(name="old", file="/src/old/app.toml", folder=SAME_INODE, is_folder_gone=True),
        copy(name="agent", file="/src/agent/app.toml", folder=ELSEWHERE, is_sandboxed=True, is_cut_off=True),
    ],
)
def test_other_copies_are_left_alone(existing):
    assert decide(TARGET, [existing]) == Decision(None, {})


def test_a_chosen_name_adds_a_copy():
    target = Wanted("second", TARGET.file, ORIGIN._replace(has_default_name=False))
    assert decide(target, [copy()]) == Decision(None, {})


def test_of_duplicates_the_one_under_the_switch_in_use_stays():
    copies = [copy(run_dir="/tmp/b"), copy(has_runner=False), copy(), copy(name="store")]
    assert decide(TARGET, copies) == Decision(2, {0: Misfit.DUPLICATE, 1: Misfit.KILLED, 3: Misfit.RENAMED})


@pytest.mark.parametrize(
    "changes", [{}, {"name": "store"}, {"file": "/old/shop/app.toml", "folder": ELSEWHERE, "is_folder_gone": True}]
)
@pytest.mark.security
def test_only_the_option_ends_a_sandbox(changes):
    copies = [copy(is_sandboxed=True, **changes)]
    keep, replace, refusal = decide(TARGET, copies)
    assert (keep, replace, "--no-sandbox" in refusal) == (None, {}, True)
    assert not decide(TARGET._replace(may_leave_sandbox=True), copies).refusal
    assert not decide(TARGET._replace(origin=ORIGIN._replace(is_sandboxed=True)), copies).refusal
