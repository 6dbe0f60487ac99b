"""Finds an administrator's policy that sets a browser's proxy, and so would override the copy's."""

import glob
import os
import re

from appswitch.app.browse.browsers import Browser
from appswitch.features.sandbox.launch.paths import read_text
from appswitch.model.sandbox.user_folders import FIREFOX

#: The folders of Chrome's and of Chromium's policies. Those that are only recommended yield to options.
_CHROME_FILES = ("/etc/opt/chrome/policies/managed/*",)
_CHROMIUM_FILES = ("/etc/chromium/policies/managed/*", "/etc/chromium-browser/policies/managed/*")
_FIREFOX_FILES = ("/etc/firefox/policies/policies.json", "/etc/firefox-esr/policies/policies.json")
#: The files may have comments and trailing commas, so they are searched rather than parsed.
_CHROMIUM_KEYS = re.compile(
    r'"(Proxy(?:Settings|Mode|Server|ServerMode|PacUrl|OverrideRules)|WebRtcIPHandling(?:Url)?|UserDataDir)"\s*:'
)
_FIREFOX_KEYS = re.compile(r'"(Proxy|network\.proxy\.[\w.]+|media\.peerconnection\.ice\.proxy_only)"\s*:')
_COMMENT = re.compile(r"^\s*//.*|/\*\s.*?\*/", re.MULTILINE)


def overriding(browser: Browser) -> tuple[str, str] | None:
    """Return the path and the key of a policy that would replace the window's settings, or None."""
    patterns: tuple[str, ...]
    if browser.kind == FIREFOX:
        beside = glob.escape(os.path.dirname(os.path.realpath(browser.command[0])))
        patterns = (
            *_FIREFOX_FILES,
            f"{beside}/distribution/policies.json",
            "/usr/lib*/firefox*/distribution/policies.json",
        )
    else:
        patterns = _CHROMIUM_FILES if "chromium" in " ".join(browser.command).lower() else _CHROME_FILES
    for path in (path for pattern in patterns for path in sorted(glob.glob(pattern))):
        if key := overriding_key(browser.kind, read_text(path)):
            return path, key
    return None


def overriding_key(kind: str, text: str) -> str | None:
    """Return the first key in the text of a policy file that concerns the window's settings."""
    match = (_FIREFOX_KEYS if kind == FIREFOX else _CHROMIUM_KEYS).search(_COMMENT.sub("", text))
    return match[1] if match else None
