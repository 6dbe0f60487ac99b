"""Which containers the next switch starts after they have found no switch."""

import os
from pathlib import Path

from appswitch.features.containers.engines import missed_starts


def inspected(status: str = "exited", error: str = "OCI: no switch", policy: str = "always") -> dict:
    return {"State": {"Status": status, "Error": error}, "HostConfig": {"RestartPolicy": {"Name": policy}}}


def test_only_a_failed_restart_is_repeated() -> None:
    assert missed_starts.is_due(inspected(), "no switch")
    for other in (inspected(status="created"), inspected(error="no such file"), inspected(policy="no")):
        assert not missed_starts.is_due(other, "no switch")
    assert not missed_starts.is_due(inspected(error=""), "")  # its user has stopped it


def test_only_ids_in_roots_own_file_count(tmp_path: Path) -> None:
    (path := tmp_path / "missed").write_text(f"{'a' * 64}\n../{'b' * 64}\n")
    (link := tmp_path / "link").symlink_to(path)
    assert missed_starts.recorded(str(link)) == set()
    if os.geteuid() == 0:
        assert missed_starts.recorded(str(path)) == {"a" * 64}
        os.chown(path, 1000, -1)
    assert missed_starts.recorded(str(path)) == set()
