"""A headless Chromium driven over a DevTools pipe, without a port or a library. Tests skip if Chromium is missing."""

from __future__ import annotations

import json
import os
import subprocess
import time
from base64 import b64decode
from collections.abc import Sequence
from pathlib import Path

from tests.support.needs import CHROMIUM

_OPTIONS = (
    "--headless",
    "--remote-debugging-pipe",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--window-size=1280,900",
)


class Browser:
    """A browser, with one current tab.

    `console` collects console messages, including Content Security Policy violations. `requested_urls` lists the loaded URLs
    without their scheme. `enter` is a command prefix for running on another host, and `more` holds extra Chromium options.
    """

    def __init__(self, home: Path, size: str = "1280,900", enter: Sequence[str] = (), more: Sequence[str] = ()) -> None:
        to_us, to_it = os.pipe(), os.pipe()
        root = ("--no-sandbox",) if os.geteuid() == 0 else ()  # Chromium's sandbox doesn't work as root

        options = (*_OPTIONS, *root, *more, f"--user-data-dir={home}", f"--window-size={size}", "about:blank")
        place_pipes = f'exec "$@" 3<&{to_it[0]} 4>&{to_us[1]}'  # Chromium reads from fd 3 and writes to fd 4
        self._process = subprocess.Popen(
            [*enter, "bash", "-c", place_pipes, "bash", str(CHROMIUM), *options],
            pass_fds=(to_it[0], to_us[1]),
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        os.close(to_it[0])
        os.close(to_us[1])
        self._out, self._in = os.fdopen(to_it[1], "wb", 0), os.fdopen(to_us[0], "rb", 0)
        self._rest = b""
        self._number = 0
        self.console: list[str] = []
        self.requested_urls: list[str] = []
        self._session = ""
        targets = self._call("Target.getTargets")["targetInfos"]
        target = next(one["targetId"] for one in targets if one["type"] == "page")
        self.tab = ""
        """The ID of the tab that the methods act on."""
        self.switch_to(target)

    def __enter__(self) -> Browser:
        return self

    def __exit__(self, *_exc: object) -> None:
        self._process.kill()
        self._process.wait()
        self._out.close()
        self._in.close()

    def open(self, url: str, text: str, seconds: float = 60.0) -> str:
        """Open `url`, and return the page's text once it contains `text`.

        Chromium aborts a load whenever a network interface appears or disappears, as happens in concurrent tests, so loading is
        retried.
        """
        until = time.monotonic() + seconds
        self._call("Page.navigate", url=url)
        patience = 5.0
        while True:
            try:
                return self.wait_for(text, patience)
            except AssertionError:
                if time.monotonic() > until:
                    raise
            patience *= 2  # on a busy machine, a reload would interrupt every load
            if self.run("location.pathname") in ("/", "blank"):
                self._call("Page.navigate", url=url)
            else:
                self._call("Page.reload")

    def new_tab(self, *, in_window: bool = False) -> None:
        """Open an empty tab in front of the others, or in its own window beside them, and act on it from now on."""
        self.switch_to(self._call("Target.createTarget", url="about:blank", newWindow=in_window)["targetId"])

    def switch_to(self, tab: str, *, in_front: bool = True) -> None:
        self.tab, self._session = tab, ""
        if in_front:
            self._call("Target.activateTarget", targetId=tab)
        self._session = self._call("Target.attachToTarget", targetId=tab, flatten=True)["sessionId"]
        for domain in ("Page", "Runtime", "Log", "Network"):
            self._call(f"{domain}.enable")

    def close_tab(self, tab: str) -> None:
        self._call("Target.closeTarget", targetId=tab)

    def reset(self) -> None:
        """Leave the current page, and forget its messages and requests, including those that are still on their way."""
        self._call("Page.navigate", url="about:blank")
        self.run("document.readyState")
        self.console.clear()
        self.requested_urls.clear()

    def run(self, script: str) -> object:
        """Evaluate a JavaScript expression in the page, and return its value. Promises are awaited."""
        response = self._call("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        assert "exceptionDetails" not in response, response["exceptionDetails"]
        return response["result"].get("value")

    def text(self) -> str:
        """Return the page's text, or "" while one page replaces another."""
        try:
            return str(self.run("document.body?.innerText ?? ''"))
        except AssertionError as error:
            if "target navigated" not in str(error):
                raise
            return ""

    def wait_for(self, text: str, seconds: float = 20.0) -> str:
        """Wait until the page contains `text`, and return the page's text."""
        until = time.monotonic() + seconds
        while text not in (shown := self.text()):
            assert time.monotonic() < until, f"timed out waiting for {text!r}:\n{shown}"
            time.sleep(0.1)
        return shown

    def wait_until_gone(self, text: str, seconds: float = 20.0) -> None:
        until = time.monotonic() + seconds
        while text in (shown := self.text()):
            assert time.monotonic() < until, f"the page still has {text!r}:\n{shown}"
            time.sleep(0.1)

    def disable_cache(self) -> None:
        self._call("Network.setCacheDisabled", cacheDisabled=True)

    def prefer(self, scheme: str) -> None:
        """Emulate a `dark` or `light` colour scheme preference."""
        self._call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def resize(self, width: int, height: int = 900) -> None:
        self._call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)

    def press(self, key: str, *, control: bool = False, is_held: bool = False) -> None:
        text = {"Enter": "\r", " ": " "}.get(key)
        code = {"Enter": 13, "Escape": 27, "Tab": 9, "ArrowDown": 40}.get(key, ord(key[0].upper()))
        about = {"key": key, "windowsVirtualKeyCode": code, "modifiers": 2 if control else 0}
        self._call("Input.dispatchKeyEvent", type="keyDown", autoRepeat=is_held, **about, **({"text": text} if text else {}))
        self._call("Input.dispatchKeyEvent", type="keyUp", **about)

    def click_at(self, x: float, y: float) -> None:
        """Move the mouse to a point of the window, and click."""
        self._call("Input.dispatchMouseEvent", type="mouseMoved", x=x, y=y)
        for kind in ("mousePressed", "mouseReleased"):
            self._call("Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=1)

    def activate(self, label: str) -> None:
        """Press Tab until a link or button whose text starts with `label` has the focus, and then Enter."""
        self.wait_for(label)
        for _ in range(200):
            if str(self.run("document.activeElement.closest('a, button')?.textContent ?? ''")).startswith(label):
                return self.press("Enter")
            self.press("Tab")
        raise AssertionError(f"the keyboard doesn't reach {label!r}:\n{self.text()}")

    def visit(self, view: str, text: str) -> str:
        """Go to a view of the dashboard, and return the page's text once it contains `text`."""
        self.run(f"location.hash = {json.dumps(f'#/{view}')}; new Promise(requestAnimationFrame)")
        return self.wait_for(text)

    def write(self, text: str) -> None:
        """Type text into the focused element."""
        self._call("Input.insertText", text=text)

    def screenshot(self, path: Path, *, whole: bool = True) -> None:
        path.write_bytes(b64decode(self._call("Page.captureScreenshot", captureBeyondViewport=whole)["data"]))

    def _call(self, method: str, **parameters: object) -> dict:
        self._number += 1
        session = {"sessionId": self._session} if self._session else {}
        message = {"id": self._number, "method": method, "params": parameters} | session
        self._out.write(json.dumps(message).encode() + b"\0")
        while (response := self._next()).get("id") != self._number:
            self._record_event(response)
        assert "error" not in response, response
        return response["result"]

    def _record_event(self, event: dict) -> None:
        match event.get("method"):
            case "Runtime.consoleAPICalled":
                self.console += [str(one.get("value", one.get("description"))) for one in event["params"]["args"]]
            case "Log.entryAdded":
                self.console.append(event["params"]["entry"]["text"])
            case "Network.requestWillBeSent":
                self.requested_urls.append(event["params"]["request"]["url"].partition("://")[2])
            case "Runtime.exceptionThrown":
                self.console.append(str(event["params"]["exceptionDetails"]))

    def _next(self) -> dict:
        while b"\0" not in self._rest:
            piece = self._in.read(1 << 20)
            assert piece, "the browser has exited"
            self._rest += piece
        message, _, self._rest = self._rest.partition(b"\0")
        return json.loads(message)
