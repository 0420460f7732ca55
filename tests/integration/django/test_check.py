"""`check --database` shows the findings of `pyrqlite check` as warnings, and writes nothing."""

from io import StringIO
from typing import Any

import pytest
from django.core import checks
from django.core.management import call_command
from django.db import models
from django.db.models import F, Q
from django.db.models.functions import MD5, Ln, Sqrt
from django.test.utils import isolate_apps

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
    assert warnings() == ["rqlite.trigger", "rqlite.voters"]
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


def test_only_definitions_that_need_an_extension_are_reported(
    shop: Any, server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    def define(name: str, extra: Any = None, **options: Any) -> None:
        fields = {"n": models.IntegerField(), "extra": extra or models.TextField()}
        meta = type("Meta", (), {"app_label": "shop", **options})
        type(name, (models.Model,), {"__module__": "shop", "Meta": meta, **fields})

    def check(condition: Q) -> list[Any]:
        return [models.CheckConstraint(condition=condition, name="valid")]

    logarithm = models.GeneratedField(
        expression=Ln("n"), output_field=models.FloatField(), db_persist=True
    )
    with isolate_apps("tests.support.django_project.shop") as apps:
        define("Generated", logarithm)
        define("Default", models.TextField(db_default=MD5(models.Value("a"))))
        define("Indexed", indexes=[models.Index(F("n") ** 2, name="squares")])
        define("Checked", constraints=check(Q(extra__regex="^a")))
        define("Unmanaged", managed=False, constraints=check(Q(extra__regex="^a")))
        define("PlainSql", indexes=[models.Index(Sqrt("n"), name="roots")])
        define("Invalid", constraints=check(Q(missing=1)))
        monkeypatch.setattr("django_rqlite.validation.apps", apps)
        found = use("default", server.url).validation.check()
        assert use("default", ":memory:").validation.check() == []

    reported = {warning.obj.__name__: warning for warning in found if warning.id == "rqlite.W002"}
    needed = {"Generated": "ln", "Default": "crypto_md5", "Indexed": "power", "Checked": "regexp"}
    assert reported.keys() == needed.keys()
    for name, function in needed.items():
        assert f"function {function}()" in reported[name].msg
        assert "-extensions-path" in reported[name].hint
