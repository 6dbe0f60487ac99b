"""Finds an administrator's policy that enforces a browser's proxy, and so would override the copy's."""

import glob
import json
import os
import re

from appswitch.app.browse.browsers import Browser
from appswitch.features.sandbox.launch.paths import read_text
from appswitch.model.sandbox.user_folders import BRAVE, CHROME, CHROMIUM, EDGE, FIREFOX, LIBREWOLF, VIVALDI

#: The files of each browser's policies. Those of Chromium's kind that are only recommended yield to options.
_FILES = {
    CHROMIUM: (
        "/etc/chromium/policies/managed/*",
        "/etc/chromium-browser/policies/managed/*",
        "/var/snap/chromium/current/policies/managed/*",
    ),
    CHROME: ("/etc/opt/chrome/policies/managed/*",),
    BRAVE: ("/etc/brave/policies/managed/*",),
    EDGE: ("/etc/opt/edge/policies/managed/*",),
    VIVALDI: ("/etc/vivaldi/policies/managed/*", "/etc/opt/vivaldi/policies/managed/*"),
    FIREFOX: (
        "/etc/firefox/policies/policies.json",
        "/etc/firefox-esr/policies/policies.json",
        "/usr/lib*/firefox*/distribution/policies.json",
    ),
    LIBREWOLF: ("/etc/librewolf/policies/policies.json", "/usr/*/librewolf/distribution/policies.json"),
}
#: The files may have comments and trailing commas, so they are searched rather than parsed.
_CHROMIUM_KEYS = re.compile(
    r'"(Proxy(?:Settings|Mode|Server|ServerMode|PacUrl|OverrideRules)|WebRtcIPHandling(?:Url)?'
    r'|WebRtcLocalhostIpHandling|UserDataDir)"\s*:'
)
_FIREFOX_PREFERENCE = re.compile(r"network\.proxy\.[\w.]+|media\.peerconnection\.ice\.proxy_only")
_FIREFOX_KEYS = re.compile(rf'"(Proxy|{_FIREFOX_PREFERENCE.pattern})"\s*:')
_COMMENT = re.compile(r"^\s*//.*|/\*\s.*?\*/", re.MULTILINE)


def overriding(browser: Browser) -> tuple[str, str] | None:
    """Return the path and the key of a policy that would replace the window's settings, or None."""
    patterns = list(_FILES[browser.product])
    if browser.kind == FIREFOX:
        beside = glob.escape(os.path.dirname(os.path.realpath(browser.command[0])))
        patterns.append(f"{beside}/distribution/policies.json")
    for path in (path for pattern in patterns for path in sorted(glob.glob(pattern))):
        if key := overriding_key(browser.kind, read_text(path)):
            return path, key
    return None


def overriding_key(kind: str, text: str) -> str | None:
    """Return the first key in the text of a policy file that would replace one of the window's settings."""
    text = _COMMENT.sub("", text)
    if kind == FIREFOX:
        try:
            return _enforced_in_firefox(text)
        except ValueError, LookupError, TypeError, AttributeError, RecursionError:
            pass  # any mention of a setting then counts
    match = (_FIREFOX_KEYS if kind == FIREFOX else _CHROMIUM_KEYS).search(text)
    return match[1] if match else None


def _enforced_in_firefox(text: str) -> str | None:
    """Return the first key that sets more than a default, which would yield to the profile's own preferences."""
    policies = json.loads(text.removeprefix("\ufeff"))["policies"]
    if policies.get("Proxy", {}).get("Locked"):
        return "Proxy"
    for key, setting in policies.get("Preferences", {}).items():
        is_default = isinstance(setting, dict) and setting.get("Status", "default") == "default"
        if _FIREFOX_PREFERENCE.fullmatch(key) and not is_default:
            return str(key)
    return None
