"""Reading git's index and settings without git."""

import subprocess

import pytest

from appswitch.model.sandbox import git_config, git_index
from support.needs import need

pytestmark = pytest.mark.security


@pytest.mark.parametrize("hash_function", ["sha1", "sha256"])
@pytest.mark.parametrize("version", [3, 4])
def test_tracked_paths_are_found_in_each_format(tmp_path, version, hash_function):
    git = need("git")
    script = f"""
        {git} init -q --object-format={hash_function}
        mkdir .husky; touch .{"a" * 200} .husky.md .husky/pre-commit last
        {git} add -N .husky.md; {git} add .a* .husky last
        {git} update-index --index-version {version}
    """
    subprocess.run(["sh", "-ec", script], cwd=tmp_path, check=True)
    index = (tmp_path / ".git/index").read_bytes()
    names = (b".husk", b".husky", b"pre-commit", b"last", b"later")
    assert [name for name in names if git_index.is_tracked(index, name)] == [b".husky", b"last"]
    assert not any(git_index.is_tracked(index[:size], b"later") for size in range(len(index)))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('[url "https://me:secret@git.test/"]', True),
        ('[http "https://git.test"]\nextraHeader = Authorization: Bearer secret', True),
        ("[github]\ntoken = secret", True),
        ('[url "ssh://git@git.test:22/"]\ninsteadOf = https://git.test:443/@me\n[user]\nemail = me@git.test', False),
    ],
)
def test_credentials_are_recognised(text, expected):
    assert git_config.has_credentials(text) is expected
