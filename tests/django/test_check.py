"""`check --database` shows the findings of `pyrqlite check` as warnings, and writes nothing."""

from io import StringIO
from typing import Any

from django.core import checks
from django.core.management import call_command

from tests.support.django_project.databases import use
from tests.support.plain_http import post
from tests.support.rqlited import free_port
from tests.support.servers import RunningServer


def warnings() -> list[str]:
    found = checks.run_checks(databases=["default"], tags=[checks.Tags.database])
    assert all(message.level == checks.WARNING and message.hint for message in found)
    return [str(message.id) for message in found]


def test_errors_are_warnings_and_migrate_runs(shop: Any, url: str) -> None:
    def write() -> Any:
        trigger = "CREATE TRIGGER IF NOT EXISTS stamp AFTER INSERT ON t BEGIN UPDATE t SET a = changes(); END"
        sent = ["CREATE TABLE IF NOT EXISTS t (a)", trigger]
        return post(url, "/db/execute?raft_index&noparse", sent)["raft_index"]

    before = write()
    assert [check_id for check_id in warnings() if check_id != "rqlite.W002"] == [
        "rqlite.trigger",
        "rqlite.voters",
    ]
    assert write() == before + 1
    shown = StringIO()
    call_command("migrate", "sessions", skip_checks=False, stdout=StringIO(), stderr=shown)
    assert "(rqlite.trigger)" in shown.getvalue()
    assert "django_session" in shop.introspection.table_names()


def test_cluster_that_is_down(shop: Any) -> None:
    use("default", f"http://127.0.0.1:{free_port()}")
    assert warnings() == ["rqlite.address"]


def test_server_in_the_process_has_no_warning(shop: Any) -> None:
    use("default", ":memory:")
    assert warnings() == []


def test_missing_extensions_are_named(shop: Any, server: RunningServer) -> None:
    found = use("default", server.url).validation.check()
    [message] = [warning.msg for warning in found if warning.id == "rqlite.W002"]
    for part in ("regexp (REGEXP)", "math (ACOS", "POWER", "crypto (MD5"):
        assert part in message
    assert "SQRT" not in message  # the backend computes it without an extension
