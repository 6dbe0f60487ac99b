"""Firefox without a window. Debian has no geckodriver, so this speaks WebDriver BiDi to the browser itself."""

import base64
import json
import os
import signal
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Any

import websocket

from support.modes import MYSELF, Person
from support.needs import need
from support.program import DEADLINE, wait_until
from system.api.browser import Browser

#: Every request that is not for localhost goes to a closed port there.
_PREFERENCES = {
    "network.proxy.type": 1,
    "network.proxy.socks": "127.0.0.1",
    "network.proxy.socks_port": 1,
    "network.proxy.socks5_remote_dns": True,
    "network.proxy.failover_direct": False,
    "network.proxy.allow_bypass": False,
    "network.trr.mode": 5,
    "dom.ipc.processPrelaunch.enabled": False,
}


class Firefox(Browser):
    """Has the methods of `Browser`, but no `driver`. `home` takes all that it writes."""

    def __init__(self, home: Path, person: Person = MYSELF) -> None:
        profile = home / "profile"
        profile.mkdir()
        lines = (f"user_pref({json.dumps(name)}, {json.dumps(value)});\n" for name, value in _PREFERENCES.items())
        (profile / "user.js").write_text("".join(lines))
        person.give(profile)
        argv = [need("firefox-esr"), "--headless", "--profile", str(profile), "--remote-debugging-port", "0"]
        env = {"PATH": os.defpath, "HOME": str(home), "TMPDIR": str(home), "MOZ_CRASHREPORTER_DISABLE": "1"}
        with open(home / "firefox.log", "wb") as log:
            self._process = subprocess.Popen(
                argv, env=env, stdout=log, stderr=log, start_new_session=True, **person.popen_arguments()
            )
        self._errors: list[str] = []
        self._last_id = 0
        try:
            self._start_session(profile / "WebDriverBiDiServer.json", home / "firefox.log")
        except BaseException:
            self._kill()
            raise

    def _start_session(self, address_file: Path, log: Path) -> None:
        wait_until(lambda: address_file.exists() and "}" in address_file.read_text(), log.read_text, 3 * DEADLINE)
        url = "ws://{ws_host}:{ws_port}/session".format_map(json.loads(address_file.read_text()))
        self._socket = websocket.create_connection(url, 3 * DEADLINE, suppress_origin=True, http_no_proxy=["*"])
        self._call("session.new", capabilities={})
        self._call("session.subscribe", events=["log.entryAdded"])
        self._tab = self._call("browsingContext.create", type="tab")["context"]
        self.set_size()

    def _call(self, method: str, **parameters: object) -> Any:
        self._last_id += 1
        self._socket.send(json.dumps({"id": self._last_id, "method": method, "params": parameters}))
        while (message := json.loads(self._socket.recv())).get("id") != self._last_id:
            if message.get("method") == "log.entryAdded" and message["params"]["level"] == "error":
                self._errors.append(message["params"]["text"])
        if message["type"] != "success":
            raise RuntimeError(f"{method}: {message['error']}: {message['message']}")
        return message["result"]

    def _kill(self) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()

    def close(self) -> None:
        self._socket.shutdown()
        self._kill()

    def open(self, url: str) -> None:
        self._call("browsingContext.navigate", context=self._tab, url=url, wait="interactive")

    def set_size(self, width: int = 1360, height: int = 780) -> None:
        self._call("browsingContext.setViewport", context=self._tab, viewport={"width": width, "height": height})

    def value(self, expression: str, *arguments: object) -> Any:
        script = f"JSON.stringify((function () {{ return {expression} }})(...{json.dumps(arguments)}) ?? null)"
        for attempts_left in reversed(range(5)):
            try:
                answer = self._call(
                    "script.evaluate", expression=script, target={"context": self._tab}, awaitPromise=False
                )
                break
            except RuntimeError:  # the page may have been replaced meanwhile
                if not attempts_left:
                    raise
        assert answer["type"] == "success", answer["exceptionDetails"]["text"]
        return json.loads(answer["result"]["value"])

    def click(self, selector: str) -> None:
        locator = {"type": "css", "value": selector}
        element, *_ = self._call("browsingContext.locateNodes", context=self._tab, locator=locator)["nodes"]
        self.value("document.querySelector(arguments[0]).scrollIntoView({ block: 'nearest' })", selector)
        origin = {"type": "element", "element": {"sharedId": element["sharedId"]}}
        press = [{"type": kind, "button": 0} for kind in ("pointerDown", "pointerUp")]
        self._perform("pointer", [{"type": "pointerMove", "x": 0, "y": 0, "origin": origin}, *press])

    def press(self, *keys: str) -> None:
        self._perform("key", [{"type": kind, "value": key} for key in "".join(keys) for kind in ("keyDown", "keyUp")])

    def _perform(self, device: str, actions: list[dict[str, Any]]) -> None:
        sources = [{"type": device, "id": device, "actions": actions}]
        self._call("input.performActions", context=self._tab, actions=sources)

    def errors(self) -> list[str]:
        self._call("session.status")  # the events before its answer are read meanwhile
        found, self._errors = self._errors, []
        return found

    def screenshot(self) -> bytes:
        return base64.b64decode(self._call("browsingContext.captureScreenshot", context=self._tab)["data"])
