"""The web interface in a real browser, operated with the keyboard."""

import json
import re
import shutil
import socket
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from .test_logs import running, wait_for

TAB, ENTER, LEFT = "\ue004", "\ue007", "\ue012"


class Browser:
    """A minimal WebDriver client."""

    def __init__(self, url: str) -> None:
        self._url = url
        options = {"goog:chromeOptions": {"args": ["--headless", "--no-sandbox"]}}
        self._url += "/" + self.send("", capabilities={"alwaysMatch": options})["sessionId"]

    def send(self, path: str, method: str = "POST", **body: object) -> Any:
        request = urllib.request.Request(self._url + path, json.dumps(body).encode(), method=method)
        with urllib.request.urlopen(request, timeout=60) as response:
            return json.load(response)["value"]

    def run(self, expression: str) -> Any:
        return self.send("/execute/sync", script=f"return {expression}", args=[])

    def wait_for(self, condition: str) -> None:
        self.run(f"new Promise(done => setInterval(() => ({condition}) && done(), 20))")

    def press(self, keys: str) -> None:
        actions = [{"type": move, "value": key} for key in keys for move in ("keyDown", "keyUp")]
        self.send("/actions", actions=[{"type": "key", "id": "keyboard", "actions": actions}])


@pytest.fixture
def browser() -> Iterator[Browser]:
    if not shutil.which("chromedriver"):
        pytest.skip("there is no chromedriver on PATH")
    with subprocess.Popen(
        ["chromedriver", "--port=0"], stdout=subprocess.PIPE, text=True
    ) as process:
        try:
            assert process.stdout is not None
            ports = (re.search(r"successfully on port (\d+)", line) for line in process.stdout)
            browser = Browser(f"http://127.0.0.1:{next(filter(None, ports))[1]}/session")
            yield browser
            browser.send("", "DELETE")
        finally:
            process.terminate()


@pytest.mark.slow
def test_search_and_browse_with_the_keyboard(tmp_path: Path, browser: Browser) -> None:
    with (
        running(tmp_path) as (_, port, page),
        socket.create_connection(("127.0.0.1", port)) as sender,
    ):
        sender.sendall(b"other\n" * 120 + b"<11>1 - ??? shop - - - login <img src=x>\n")
        wait_for(page, "login", 1)
        browser.send("/url", url=page)
        browser.wait_for("list.children.length === 100 && !more.hidden")
        browser.run("[more.click(), more.click()]")
        browser.wait_for("more.hidden")
        assert browser.run("list.children.length") == 121

        browser.press("login" + ENTER)
        browser.wait_for("list.children.length === 1 && summary.textContent.startsWith('1 line')")
        assert browser.run("list.querySelector('.message').textContent") == "login <img src=x>"

        sender.sendall(b"<14>1 - ??? shop - - - login again\n")
        browser.wait_for("list.children.length === 2")

        browser.press(TAB * 5 + ENTER)  # past the form and the histogram, to the first line
        browser.wait_for("list.querySelectorAll('li li').length === 6")

        browser.run("histogram.lastElementChild.focus()")
        browser.press(LEFT * 10 + ENTER)
        browser.wait_for("summary.textContent.startsWith('0 lines')")
        assert re.fullmatch(r"login since:\S+ until:\S+", browser.run("form.q.value"))

        browser.send("/url", url=f"{page}/?q=a+since:x")
        browser.wait_for("error.textContent")
        assert browser.run("error.textContent").startswith("a since:x\n  ^^^^^^^ write a time")
