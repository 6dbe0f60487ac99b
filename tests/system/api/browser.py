"""Chromium without a window."""

import os
import socket
from contextlib import suppress
from pathlib import Path
from typing import Any

from selenium import webdriver
from selenium.common.exceptions import WebDriverException
from selenium.webdriver.common.by import By

from support.modes import MYSELF, Person
from support.needs import need
from support.program import wait_until

_FLAGS = (
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--no-proxy-server",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost, EXCLUDE *.localhost",
)


class Browser:
    """`home` takes all that it writes."""

    def __init__(self, home: Path, person: Person = MYSELF) -> None:
        options = webdriver.ChromeOptions()
        options.binary_location = need("chromium")
        for flag in (*_FLAGS, f"--user-data-dir={home}/profile", *(["--no-sandbox"] if os.geteuid() == 0 else [])):
            options.add_argument(flag)
        self._connect(options, home, person)

    def _connect(self, options: webdriver.ChromeOptions, home: Path, person: Person) -> None:
        options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
        env = {"PATH": os.defpath, "HOME": str(home)}
        service = webdriver.ChromeService(need("chromedriver"), env=env, popen_kw=person.popen_arguments())
        self.driver = webdriver.Chrome(options, service)
        self.set_size()

    def set_size(self, width: int = 1360, height: int = 780) -> None:
        """Set the size of the current tab. The default is that of the pictures."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)

    def close(self) -> None:
        self.driver.quit()

    def open(self, url: str) -> None:
        self.driver.get(url)

    def value(self, expression: str, *arguments: object) -> Any:
        return self.driver.execute_script(f"return {expression}", *arguments)

    def texts(self, selector: str) -> list[str]:
        return self.value("[...document.querySelectorAll(arguments[0])].map((found) => found.textContent)", selector)

    def wait(self, selector: str, words: str) -> str:
        """The text of the first such element that has these words, once there is one."""
        return wait_until(
            lambda: next((text for text in self.texts(selector) if words in text), None),
            lambda: f"{words!r} in {selector}: {self.texts(selector)} {self.texts('#problem')} {self.errors()}",
        )

    def click(self, selector: str) -> None:
        self.driver.find_element(By.CSS_SELECTOR, selector).click()

    def press(self, *keys: str) -> None:
        webdriver.ActionChains(self.driver).send_keys(*keys).perform()

    def errors(self) -> list[str]:
        """What the console got since the last call."""
        return [entry["message"] for entry in self.driver.get_log("browser") if entry["level"] == "SEVERE"]

    def picture(self, name: str) -> None:
        """Save what it shows, if PICTURES names a folder (`make generate WHAT=pictures`)."""
        if folder := os.environ.get("PICTURES"):
            Path(folder, f"{name}.png").write_bytes(self.screenshot())

    def screenshot(self) -> bytes:
        return self.driver.get_screenshot_as_png()


class AttachedBrowser(Browser):
    """A Chromium that another program has started with this profile and `--remote-debugging-port=0`."""

    def __init__(self, profile: Path, person: Person = MYSELF) -> None:
        file = profile / "DevToolsActivePort"
        port, *_ = wait_until(lambda: file.exists() and file.read_text().split(), lambda: f"a port in {file}")
        options = webdriver.ChromeOptions()
        self._debugger = ("127.0.0.1", int(port))
        options.debugger_address = f"127.0.0.1:{port}"
        self._connect(options, profile, person)

    def close(self) -> None:
        """End the browser too, which the driver would leave running."""
        try:
            with suppress(WebDriverException):  # it may exit before it has answered
                self.driver.execute_cdp_cmd("Browser.close", {})
            wait_until(self._has_exited, lambda: "the browser to exit")
        finally:
            super().close()

    def _has_exited(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(self._debugger) != 0
