"""Users post, edit and delete comments on an Isso server."""

import json
import urllib.request
from typing import Any

import pytest

from tests.conformance.programs.running import TIMEOUT, ScenarioComparison, ScenarioSite
from tests.support.rqlited import free_port

pytest.importorskip("isso")
pytestmark = pytest.mark.cluster

CONFIG = """
[general]
dbpath = comments.db
host = http://127.0.0.1:{port}/
[server]
listen = http://127.0.0.1:{port}/
[guard]
enabled = false
"""


def test_comments(compare: ScenarioComparison, foreign_keys: bool) -> None:
    def scenario(site: ScenarioSite) -> list[Any]:
        browser = urllib.request.build_opener(urllib.request.HTTPCookieProcessor())

        def without_times(found: dict[str, Any]) -> dict[str, Any]:
            return {key: found[key] for key in found if key not in ("created", "modified")}

        def send(method: str, path: str, body: Any = None) -> Any:
            url, headers = f"http://127.0.0.1:{port}{path}", {"Content-Type": "application/json"}
            request = urllib.request.Request(url, json.dumps(body).encode(), headers, method=method)
            with browser.open(request, timeout=TIMEOUT) as response:
                return json.load(response, object_hook=without_times)

        def write(n: int) -> Any:
            comment = {"text": f"*Café* {n}", "title": "Sea", "parent": n // 3 or None}
            return send("POST", "/new?uri=/sea", comment)

        port = free_port()
        (site.folder / "isso.cfg").write_text(CONFIG.format(port=port))
        site.start("isso -c isso.cfg run").wait_for_port(port)
        outputs = [write(n) for n in range(5)]
        site.kill_leader()
        return [
            *outputs,
            *map(write, range(5, 10)),
            send("PUT", "/id/2", {"text": "changed"}),
            send("DELETE", "/id/1"),
            send("DELETE", "/id/10"),
            send("POST", "/id/3/like"),
            send("GET", "/?uri=/sea"),
            send("POST", "/count", ["/sea", "/other"]),
        ]

    assert compare(scenario, "comments.db", foreign_keys=foreign_keys)[-1] == [8, 0]
