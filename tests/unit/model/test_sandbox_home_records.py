"""Which home a project's folder gets."""

import pytest

from appswitch.model.sandbox import home_records
from appswitch.model.sandbox.home_records import HomeRecord

pytestmark = pytest.mark.security

KNOWN = HomeRecord("agent", "/src/shop", (1, 12, "0c01"), "known")


@pytest.mark.parametrize(
    ("profile", "folder", "identity", "is_same"),
    [
        ("agent", "/src/shop", (2, 12, "0c01"), True),  # its disk has another number after a boot
        ("agent", "/other/shop", (2, 12, "0c01"), False),
        ("agent", "/src/shop", (1, 12, "0c02"), False),  # a new folder has got the inode number
        ("", "/src/shop", (1, 12, "0c01"), False),
    ],
)
def test_only_the_same_folder_and_profile_get_a_recorded_home(profile, folder, identity, is_same):
    wanted = HomeRecord(profile, folder, identity)
    assert home_records.first_home(wanted, [KNOWN], "known") == ("known" if is_same else wanted.home)


@pytest.mark.parametrize("change", [(b"known", b"../known"), (b"1\0agent", b"2\0agent"), (b"\0known", b"")])
def test_a_damaged_record_names_no_home(change):
    assert home_records.decode(KNOWN.encode())
    assert home_records.decode(KNOWN.encode().replace(*change)) is None
