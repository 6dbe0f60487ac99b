"""Which Compose services count as this host's, and how their names are kept."""

from pathlib import Path

import pytest

from appswitch.features.containers.engines.projects import ProjectMember, classify
from appswitch.features.containers.supervisor import local_services


def member(service: str, more: dict[str, str] | None = None, aliases: tuple[str, ...] = ()) -> ProjectMember:
    labels = {"project": "shop", "service": service, "config-hash": "1"}
    return ProjectMember(
        {f"com.docker.compose.{key}": text for key, text in labels.items()} | (more or {}), {}, aliases
    )


def test_only_the_projects_services_without_keys_are_local() -> None:
    members = [
        member("DB", aliases=("store", "shop-db-1")),
        member("counted", {"appswitch.path": "engine", "appswitch.name": ""}),
        member("api", {"appswitch.weight": "2"}),
        member("annotated")._replace(annotations={"appswitch.weight": "2"}),
        member("mixed"),
        member("mixed", {"appswitch.weight": "2"}),
        member("task", {"com.docker.compose.oneoff": "True"}),
        member("stranger", {"com.docker.compose.project": "shop2"}),
        member("image", {"com.docker.compose.config-hash": ""}),
    ]
    local, shared = classify("shop", members)
    assert local == ["counted.shop", "db.shop", "mixed.shop", "store.shop"]
    assert shared == ["annotated.shop", "api.shop"]


def test_the_names_that_were_reported_longest_ago_make_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(local_services, "MAX_SERVICES", 3)
    assert local_services.changed(["a", "b", "c", "d"], ["a", "e"], {"d"}) == ["c", "a", "e"]


@pytest.mark.parametrize("text", ["", "[]", '{"version": 1, "services": [1]}', '{"version": 2, "services": ["a.b"]}'])
def test_a_damaged_file_is_reported(tmp_path: Path, caplog: pytest.LogCaptureFixture, text: str) -> None:
    (path := tmp_path / "compose.json").write_text(text)
    assert local_services.load(str(path)) == []
    assert "cannot read" in caplog.text
