"""The findings that `check` reports and their severity, on a simulated cluster."""

import itertools
import json
import socket
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import trustme

from pyrqlite._cli import main
from pyrqlite.admin import check
from pyrqlite.admin._diagnosis import survey
from rqlite_embedded import TLS, EmbeddedServer, Options
from rqlite_embedded._api.service import Service
from rqlite_embedded._wire.exchange import JSON, ServerResponse
from tests.integration.admin.staged import Stage, kinds
from tests.support.plain_http import post
from tests.support.rqlited import free_port

# For tests that reach the timeout. Healthy nodes must still respond within it.
SHORT = 0.7


def test_embedded_server_in_the_process() -> None:
    diagnosis = check(":memory:")
    assert diagnosis.findings == ()
    assert "chain" in diagnosis.probes


def test_only_errors_set_the_exit_code(stage: Stage, capsys: pytest.CaptureFixture[str]) -> None:
    node = stage.add()
    assert main(["check", node.server.url]) == 0
    assert "advice  The cluster has one voter" in capsys.readouterr().out
    triggers = [
        f"CREATE TRIGGER stamp{n} AFTER INSERT ON t BEGIN UPDATE t SET a = total_changes(); END"
        for n in range(50)
    ]
    post(node.server.url, "/db/execute", ["CREATE TABLE t (a DEFAULT CURRENT_TIME)", *triggers])
    assert main(["check", node.server.url]) == 1
    shown = capsys.readouterr().out
    assert "trigger stamp0" in shown
    assert len(shown.splitlines()) < 24


def test_read_only_check_adds_no_raft_entries(stage: Stage) -> None:
    url = stage.add().server.url

    def write() -> Any:
        return post(url, "/db/execute?raft_index", ["CREATE TABLE IF NOT EXISTS t (a)"])

    before = write()["raft_index"]
    assert check(url, read_only=True).probes == ()
    assert write()["raft_index"] == before + 1


def test_refused_and_unresponsive_addresses() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"http://127.0.0.1:{free_port()},127.0.0.1:{silent.getsockname()[1]}"
        [error] = check(f"{url}?deadline=0.1", wait=SHORT).findings
    assert "refused" in error.problem
    assert "no response within" in error.problem


def test_two_voters_and_a_replica(healthy_cluster: Stage) -> None:
    healthy_cluster.nodes[2].listed = {"voter": False}
    assert kinds(healthy_cluster.check(probes=False)) == {"voters": True}


def test_no_leader_and_nodes_that_are_down(healthy_cluster: Stage) -> None:
    healthy_cluster.has_leader = False
    for node in healthy_cluster.nodes[1:]:
        node.listed = {"reachable": False, "api_addr": ""}
    diagnosis = healthy_cluster.check()
    assert (kinds(diagnosis), diagnosis.probes) == ({"leader": True, "down": True}, ())
    assert "pyrqlite remove" not in str(diagnosis)


@pytest.mark.parametrize("count", [1, 3])
def test_nodes_whose_ids_have_changed(stage: Stage, count: int) -> None:
    stage.has_leader = False
    for number in range(count):
        stage.add().listed = {"id": f"former-{number}"}
    found = {finding.kind: finding.problem for finding in stage.check().findings}
    assert found.keys() - {"voters"} == {"node-id"}
    assert "leads to node 1, but" in found["node-id"]
    assert "former-0" in found["node-id"]


def test_node_without_a_status_is_not_a_stranger(stage: Stage) -> None:
    stage.has_leader = False
    stage.add().edit_store = dict.clear
    assert kinds(stage.check(probes=False)).keys() & {"leader", "node-id"} == {"leader"}


def test_node_that_is_not_listed_but_leads(stage: Stage) -> None:
    stage.add().listed = {"id": "former"}
    assert "node-id" not in kinds(stage.check(probes=False))


def test_dropped_batches_are_advice(
    healthy_cluster: Stage, monkeypatch: pytest.MonkeyPatch
) -> None:
    counters = b'{"http": {"queued_executions_retry_limited": 2}}'
    replies = {"1": (200, counters), "2": (502, counters), "3": (200, b"<html>")}
    respond = Service.respond

    def serve_counters(service, request):
        if request.path != "/debug/vars":
            return respond(service, request)
        status, body = replies[service.node.node_id]
        return ServerResponse(status, JSON, body)

    monkeypatch.setattr(Service, "respond", serve_counters)

    [finding] = healthy_cluster.check(probes=False).findings
    assert (finding.kind, finding.is_error) == ("dropped", False)
    assert "started: 2 on node 1. " in finding.problem


def test_nodes_that_are_behind(healthy_cluster: Stage) -> None:
    applied = itertools.count()
    healthy_cluster.nodes[1].edit_store = lambda store: store.update(fsm_index=next(applied))
    healthy_cluster.nodes[2].edit_store = lambda store: store["raft"].update(applied_index=7)
    post(
        healthy_cluster.nodes[0].server.url, "/db/execute", ["CREATE TABLE not_yet_everywhere (a)"]
    )
    stuck, lag = healthy_cluster.check(wait=SHORT, probes=False).findings
    assert (stuck.kind, lag.kind) == ("stuck", "lag")
    assert "node 3 by 93" in stuck.problem
    assert "may be receiving a snapshot" in stuck.problem
    assert "Leave the node and the leader running" in str(stuck)


def test_node_that_is_stuck_in_a_write(healthy_cluster: Stage) -> None:
    healthy_cluster.nodes[2].is_blocked = True
    assert kinds(healthy_cluster.check(wait=SHORT, probes=False)) == {"blocked": True}


def test_node_that_is_catching_up_has_no_finding(healthy_cluster: Stage) -> None:
    applied = itertools.count(98)
    healthy_cluster.nodes[1].edit_store = lambda store: store.update(fsm_index=next(applied))
    assert healthy_cluster.check(probes=False).findings == ()


@pytest.mark.parametrize("fk", [True, False])
@pytest.mark.parametrize("changed", [1, 3])
def test_foreign_key_setting_contradicts_the_flag(stage: Stage, fk: bool, changed: int) -> None:
    nodes = [stage.add(fk=fk, fsync="off") for _ in range(3)]
    post(nodes[changed - 1].server.url, "/db/execute", [f"PRAGMA foreign_keys = {not fk}"])
    (finding,) = stage.check().errors
    assert f"does not match the -fk flag on node {changed}." in finding.problem


def test_foreign_keys_left_off_are_found_without_the_status(healthy_cluster: Stage) -> None:
    healthy_cluster.nodes[0].edit_store = lambda store: store.pop("sqlite3")
    post(healthy_cluster.nodes[0].server.url, "/db/execute", ["PRAGMA foreign_keys = OFF"])
    (finding,) = healthy_cluster.check().errors
    assert "does not match the -fk flag on the leader" in finding.problem


def test_nodes_that_differ(healthy_cluster: Stage) -> None:
    odd = healthy_cluster.add(fk=False)
    odd.edit_store = lambda store: store["sqlite3"].update(extensions=["vec0.so"])
    post(odd.server.url, "/db/execute", ["CREATE TABLE only_here (a)"])
    healthy_cluster.add().listed = {
        "version": "v10.2.7",
        "api_addr": f"http://127.0.0.1:{free_port()}",
    }
    found = {
        finding.kind: finding.problem for finding in healthy_cluster.check(wait=SHORT).findings
    }
    assert set(found) == {"version", "foreign-keys", "extensions", "schema", "unexamined"}
    assert "v10.2.7 on node 5" in found["version"]
    assert "no -fk on node 4" in found["foreign-keys"]
    assert "vec0.so on node 4" in found["extensions"]
    assert "node 4, in only_here" in found["schema"]


def test_advertised_address_of_another_cluster(healthy_cluster: Stage) -> None:
    with EmbeddedServer(None, Options(raft_addr="n1:4002")) as counterpart:
        healthy_cluster.nodes[0].listed = {"api_addr": counterpart.url}
        diagnosis = healthy_cluster.check(probes=False)
    assert (kinds(diagnosis), diagnosis.nodes) == ({"unexamined": False}, ("1",))


def test_all_nodes_advertise_the_same_address(healthy_cluster: Stage) -> None:
    for node in healthy_cluster.nodes:
        node.listed = {"api_addr": healthy_cluster.nodes[0].server.url}
    diagnosis = healthy_cluster.check()
    assert (kinds(diagnosis), diagnosis.nodes) == ({"unexamined": False}, ("1",))
    assert "chain" in diagnosis.probes


def test_automatic_vacuum_is_only_a_warning(stage: Stage) -> None:
    node = stage.add()
    node.edit_store = lambda store: store.update(auto_vacuum={})
    assert kinds(stage.check(probes=False)) == {"voters": False, "vacuum": False}


def test_client_clock_skew_is_an_error(stage: Stage) -> None:
    [error] = check(stage.add().server.url, clock=lambda: time.time() - 3600).errors
    assert error.kind == "clock"
    assert "s ahead" in error.problem


def test_tables_with_the_largest_key(stage: Stage) -> None:
    url = stage.add().server.url
    largest = 2**63 - 1
    script = f"""
        CREATE TABLE "order" (id INTEGER PRIMARY KEY);
        CREATE TABLE log (message TEXT);
        CREATE TABLE account (id INTEGER PRIMARY KEY AUTOINCREMENT);
        CREATE TABLE tag (id INTEGER PRIMARY KEY) WITHOUT ROWID;
        CREATE TABLE event (id BIGINT PRIMARY KEY);
        CREATE TABLE visit (id INTEGER PRIMARY KEY);
        CREATE VIRTUAL TABLE search USING fts5(title);
        INSERT INTO "order" VALUES ({largest});
        INSERT INTO log (rowid) VALUES ({largest});
        INSERT INTO account VALUES ({largest});
        INSERT INTO tag VALUES ({largest});
        INSERT INTO event VALUES ({largest});
        INSERT INTO visit VALUES ({largest - 1})
    """
    post(url, "/db/execute", [script])

    diagnosis = check(url, probes=False)
    assert kinds(diagnosis) == {"voters": False, "largest-key": False}
    assert ": log, order. " in diagnosis.findings[-1].problem


@pytest.mark.parametrize(("days", "insecure"), [(29, False), (29, True), (31, False)])
def test_certificates_that_expire(stage: Stage, tmp_path: Path, days: int, insecure: bool) -> None:
    expiry = datetime.now(UTC) + timedelta(days=days)
    authority = trustme.CA()
    lasting = authority.issue_cert("127.0.0.1")
    expiring = authority.issue_cert("127.0.0.1", not_after=expiry)

    for name, certificate in [("lasting.pem", lasting), ("expiring.pem", expiring)]:
        path = str(tmp_path / name)
        certificate.private_key_and_cert_chain_pem.write_to_path(path)
        stage.add(tls=TLS(path, path))
    bundle = tmp_path / "ca.pem"
    bundle.write_bytes(expiring.cert_chain_pems[0].bytes() + authority.cert_pem.bytes())

    trust = {"insecure": True} if insecure else {"ca_cert": bundle}
    diagnosis = stage.check(probes=False, client_cert=tmp_path / "expiring.pem", **trust)

    if days > 30:
        assert "certificate" not in kinds(diagnosis)
    else:
        assert kinds(diagnosis)["certificate"] is False
        problem = diagnosis.findings[-1].problem
        assert f"{stage.nodes[1].server.url} ({expiry:%Y-%m-%d})" in problem
        assert "expiring.pem" in problem
        assert stage.nodes[0].server.url not in problem
        assert "ca.pem" not in problem


def test_permissions(stage: Stage, tmp_path: Path) -> None:
    permissions = {"app": ["query", "execute"], "reader": ["query", "status"], "probe": ["ready"]}
    users = [{"username": name, "password": "p", "perms": its} for name, its in permissions.items()]
    (tmp_path / "users").write_text(json.dumps(users))
    url = stage.add(auth=str(tmp_path / "users")).server.url
    app = check(url, user="app", password=lambda: "p")
    assert (kinds(app), "chain" in app.probes) == ({"status": False}, True)
    reader = check(url, user="reader", password="p")
    assert (kinds(reader), reader.probes) == ({"read-only": False, "voters": False}, ())
    assert kinds(check(url, user="probe", password="p")) == {"login": True}
    assert kinds(check(url, user="app", password="wrong")) == {"login": True}


def test_schema_lag_without_the_status_permission(
    stage: Stage, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "users").write_text('[{"username": "*", "perms": ["query", "execute"]}]')
    first, late = (stage.add(auth=str(tmp_path / "users")).server.url for _ in range(2))
    post(first, "/db/execute", ["CREATE TABLE t (a)"])
    examine = survey._examine

    def examine_too_early(found: survey.Survey) -> None:
        examine(found)
        post(late, "/db/execute", ["CREATE TABLE t (a)"])

    monkeypatch.setattr(survey, "_examine", examine_too_early)
    both = f"{first},{late.removeprefix('http://')}"
    assert kinds(check(both, probes=False)) == {"status": False}


def test_functions_of_extensions_that_may_be_random(stage: Stage) -> None:
    extra = pytest.importorskip("apsw.sqlite_extra")
    paths = ",".join(extra.path(name) for name in ("stmtrand", "ieee754", "sha1"))
    url = stage.add(extensions_path=paths).server.url
    script = """
        CREATE TABLE t (a DEFAULT (stmtrand()), b DEFAULT (sha1('')), c DEFAULT (date('2020-01-01')));
        CREATE TRIGGER split AFTER INSERT ON t BEGIN UPDATE t SET b = ieee754(new.a); END
    """
    post(url, "/db/execute", [script])

    diagnosis = check(url, probes=False)
    assert kinds(diagnosis) == {"voters": False, "random-function": False}
    [problem] = [found.problem for found in diagnosis.findings if found.kind == "random-function"]
    assert "stmtrand()" in problem
    assert "the DEFAULT of t.a." in problem
