"""Hooks that were built from other sources are refused, and rebuilt whatever the times of the files are."""

import os
import shutil

import build_bpf
import pytest

from appswitch.features.kernel import hooks, objects
from system.kernel.using import need_hooks

pytestmark = pytest.mark.slow


@pytest.fixture
def checkout(tmp_path, monkeypatch):
    """A checkout with one small source, and the object files of the real one, which are newer."""
    need_hooks()
    sources = tmp_path / "bpf"
    sources.mkdir()
    for name in ("shared.h", "names.c"):
        shutil.copy(objects.SOURCES / name, sources)
        os.utime(sources / name, (0, 0))
    monkeypatch.setattr(objects, "SOURCES", sources)
    monkeypatch.setattr(
        objects, "DIRECTORY", shutil.copytree(objects.DIRECTORY, tmp_path / "appswitch/features/kernel/bin")
    )
    return tmp_path


def test_outdated_hooks_are_refused(checkout):
    with pytest.raises(OSError, match="built from other sources: run `make bpf`"):
        hooks.load()


@pytest.mark.extended
def test_outdated_hooks_are_rebuilt(checkout):
    build_bpf.build(checkout)
    [elf] = objects.read()
    assert objects.mark().encode() in elf


def test_an_installation_needs_no_sources(checkout):
    shutil.rmtree(objects.SOURCES)
    assert objects.read()
