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
        ('[url "https://me:p@ss@git.test/"]\ninsteadOf = work:\n', '[url "https://git.test/"]\ninsteadOf = work:\n'),
        ("url = https://hunter2@git.test/a@b", "url = https://git.test/a@b"),
        ("url = ssh://me:hunter2@git.test\n", "url = ssh://git.test\n"),
        (
            '[http "https://git.test"] extraHeader = X-Key: hunter2\nsslVerify\n',
            '[http "https://git.test"]\nsslVerify\n',
        ),
        ("[github]\r\n\tToken = hun\\\r\nter2\r\nuser = me\r\n", "[github]\r\nuser = me\r\n"),
        ("\ufeff[sendemail] smtpPass = hunter2\n", "[sendemail]\n"),
        ("# old \\\npassword = hunter2\n; token = hunter2\n", "# old \\\n"),
        ('helper = "!f() { echo password=hunter2; }; f"\n', ""),
        ('pr = !curl -H "Authorization: Bearer hunter2"\n', ""),
        ("pr = !curl -u me:hunter2 https://git.test\n[gitlab]\npat = hunter2\n", "[gitlab]\n"),
        (f"[secrets]\npatterns = ghp_{'a' * 36}\n", "[secrets]\n"),
        (f"login = !tool ghp_{'a' * 36}\n", ""),
        ('proxy = "me:hunter2@proxy.test:3128"\n', 'proxy = "proxy.test:3128"\n'),
    ],
)
def test_credentials_are_removed(text, expected):
    assert git_config.without_credentials(text) == expected


@pytest.mark.parametrize(
    "text",
    [
        "",
        '[url "ssh://git@git.test:22/"]\ninsteadOf = https://git.test:443/@me\n[user]\nemail = me@git.test',
        '[credential]\nhelper = "!f() { echo password=$TOKEN; }; f"\n\n# a comment\n[core]\naskPass = ask\n',
        '[branch "token"]\nmerge = refs/heads/highs_and_lows_of_the_last_year\n[user]\nsigningKey = ABC\n',
        "[secrets]\npatterns = password=.+\n[hooks]\nscanSecrets = true\n[alias]\npr = !curl -u me:$TOKEN\n",
        "[alias]\nlong = log \\\n  --oneline \\",
    ],
)
def test_other_settings_stay_as_they_are(text):
    assert git_config.without_credentials(text) == text
