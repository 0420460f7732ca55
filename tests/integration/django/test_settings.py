"""Database settings, connection handling, introspection and `dbshell`."""

import datetime
import io
import threading
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.core.management import call_command
from django.core.management.color import no_style
from django.db import NotSupportedError, OperationalError, connection, connections, models
from django.db.models import Max, StdDev
from django.db.models.functions import MD5, ExtractHour, Sqrt, TruncDate
from django.test import override_settings
from django.utils import timezone

import pyrqlite
from django_rqlite.base import DatabaseWrapper
from django_rqlite.client import DatabaseClient
from django_rqlite.settings import RUNNING, connection_parameters
from pyrqlite import UncommittedWarning
from pyrqlite.options import Options
from tests.integration.django.clients import in_a_thread
from tests.support.django_project.databases import make_tables, use
from tests.support.django_project.shop.models import Customer, Order

DEFAULTS: dict[str, Any] = {
    **dict.fromkeys(("NAME", "HOST", "PORT", "USER", "PASSWORD"), ""),
    "OPTIONS": {},
}


def parameters(**given: Any) -> dict[str, Any]:
    return connection_parameters({**DEFAULTS, **given})


def test_a_test_run_ignores_the_replica() -> None:
    settings = {"NAME": "http://a:4001", "OPTIONS": {"replica": "replica.db"}}

    assert parameters(**settings)["replica"] == "replica.db"
    assert "replica" not in parameters(**settings, TEST={RUNNING: True})


@pytest.mark.parametrize(
    ("given", "advice"),
    [
        ({"HOST": "a", "OPTIONS": {"replica": True}}, "replica must be a file path"),
        ({"HOST": "a", "OPTIONS": {"insecure": "never"}}, "True or False"),
        ({"HOST": "a", "OPTIONS": {"insecure": ""}}, "True or False"),
        ({"HOST": "a", "OPTIONS": {"timeout": "soon"}}, "must be a number of seconds"),
        ({"NAME": ":memory:", "OPTIONS": {"embedded": True}}, "must be a dict"),
        ({"NAME": ["http://a", "http://b"]}, "NAME must be a str"),
    ],
)
def test_a_setting_of_a_wrong_type(given: dict[str, Any], advice: str) -> None:
    with pytest.raises(ImproperlyConfigured, match=advice):
        DatabaseWrapper({**DEFAULTS, **given}).get_new_connection(parameters(**given))


class TestParameters:
    def test_cluster(self) -> None:
        given = {"HOST": "a,b:4011", "PORT": "4001", "USER": "u", "PASSWORD": "p"}
        found = parameters(**given, OPTIONS={"replica": "app.db", "exactly_once": True})
        assert found == {
            "host": "a,b:4011",
            "port": 4001,
            "user": "u",
            "password": "p",
            "replica": "app.db",
            "exactly_once": True,
        }

    def test_server_in_the_process(self) -> None:
        assert parameters(NAME=":memory:")["target"] == ":memory:django-default"
        assert parameters(NAME=Path("/a/b.db"))["target"] == "file:/a/b.db"
        assert parameters(NAME="file:b.db")["embedded"] == {"fk": True, "extensions": True}
        options = {"embedded": {"fsync": "off", "fk": False}}
        found = parameters(NAME="b.db", OPTIONS=options)
        assert found["embedded"] == {"fk": False, "extensions": True, "fsync": "off"}

    def test_address(self) -> None:
        assert parameters(NAME="http://h:1") == {"target": "http://h:1"}
        assert parameters(NAME="http://h", PORT="2") == {"target": "http://h", "port": 2}

    def test_a_test_database_keeps_the_options_of_the_cluster(self) -> None:
        given = {**connection.settings_dict, "NAME": "shop", "HOST": "h", "USER": "u"}
        given |= {"OPTIONS": {"scheme": "https"}, "TEST": {"NAME": None}}
        wrapper = DatabaseWrapper(given, "secured")
        name = wrapper.creation._create_test_db(0, autoclobber=True)
        assert parameters(**{**given, "NAME": name})["target"].startswith(":memory:")

    @pytest.mark.parametrize(
        ("given", "words"),
        [
            ({"NAME": "shop.db", "HOST": "h"}, "plain name"),
            ({"HOST": "h", "PORT": "x"}, "PORT is not a number"),
            ({"OPTIONS": {"pool": True}}, "'pool' option is not supported"),
            (
                {"OPTIONS": {"levle": "none"}},
                "'levle' is not an rqlite option.*Did you mean 'level'",
            ),
            ({"OPTIONS": {"transaction_mod": "IMMEDIATE"}}, "Did you mean 'transaction_mode'"),
            ({"NAME": "shop", "PORT": 4001}, "has PORT, but HOST is empty"),
            ({"NAME": Path("a.db"), "USER": "u", "PASSWORD": "p"}, "has USER, PASSWORD, but HOST"),
            ({"NAME": "shop", "OPTIONS": {"ca_cert": "ca.pem"}}, "has ca_cert, but HOST"),
            ({"OPTIONS": {"host": "h"}}, "set HOST instead"),
            ({"OPTIONS": {"isolation_level": "autocommit"}}, "atomic\\(\\) do nothing"),
        ],
    )
    def test_invalid_settings(self, given: dict[str, Any], words: str) -> None:
        with pytest.raises(ImproperlyConfigured, match=words):
            parameters(**given)

    def test_invalid_transaction_mode(self) -> None:
        options = {"transaction_mode": "eager"}
        wrapper = DatabaseWrapper({**connection.settings_dict, "OPTIONS": options})
        with pytest.raises(ImproperlyConfigured, match="IMMEDIATE"):
            wrapper.connect()

    def test_bad_value_of_an_option(self) -> None:
        wrapper = DatabaseWrapper({**connection.settings_dict, "OPTIONS": {"level": "sometimes"}})
        with pytest.raises(ImproperlyConfigured, match="sometimes"):
            wrapper.connect()

    def test_unknown_setting_of_the_server_in_the_process(self) -> None:
        options = {"embedded": {"fkk": True}}
        wrapper = DatabaseWrapper({**connection.settings_dict, "OPTIONS": options}, "unknown")
        with pytest.raises(ImproperlyConfigured, match="fkk"):
            wrapper.connect()


class TestShell:
    def test_command_line(self) -> None:
        given = {**DEFAULTS, "HOST": "h1:5,h2", "PORT": "7", "USER": "u", "PASSWORD": "p@:/?"}
        given["OPTIONS"] = {"scheme": "https", "ca_cert": "/a b.pem", "insecure": True}
        arguments, environment = DatabaseClient.settings_to_cmd_args_env(given, ["--csv"])
        assert arguments[1:] == ["-m", "pyrqlite", "shell", "--csv"]
        assert environment is not None
        options = Options(environment["RQLITE_URL"]).resolved()
        assert [str(node) for node in options.nodes()] == ["https://h1:5", "https://h2:7"]
        assert (options.user, options.password) == ("u", None)
        assert environment["RQLITE_PASSWORD"] == "p@:/?"
        assert (options.ca_cert, options.insecure) == ("/a b.pem", True)
        for name in ("http://h:1", "file:app.db"):
            _, environment = DatabaseClient.settings_to_cmd_args_env({**DEFAULTS, "NAME": name}, [])
            assert environment == {"RQLITE_URL": name}
        given = {**DEFAULTS, "NAME": "http://u:p%40@h:1/?level=none"}
        _, environment = DatabaseClient.settings_to_cmd_args_env(given, [])
        assert environment == {"RQLITE_URL": "http://u@h:1/?level=none", "RQLITE_PASSWORD": "p@"}

    @pytest.mark.parametrize("url", ["https://h", "https://u@h:1/?insecure=true&level=none"])
    def test_command_gets_the_settings_beside_a_url(self, url: str) -> None:
        given = {**DEFAULTS, "NAME": url, "PORT": "1", "USER": "u", "PASSWORD": "p"}
        given["OPTIONS"] = {"ca_cert": "/a b.pem", "insecure": True}

        _, environment = DatabaseClient.settings_to_cmd_args_env(given, [])

        assert environment is not None
        options = Options(environment["RQLITE_URL"]).resolved()
        assert [str(node) for node in options.nodes()] == ["https://h:1"]
        assert (options.user, options.ca_cert, options.insecure) == ("u", "/a b.pem", True)
        assert environment["RQLITE_PASSWORD"] == "p"

    def test_command_does_not_discover_nodes_against_the_settings(self) -> None:
        given = {**DEFAULTS, "NAME": "http://h:1", "OPTIONS": {"discovery": False}}

        _, environment = DatabaseClient.settings_to_cmd_args_env(given, [])

        assert environment is not None
        assert Options(environment["RQLITE_URL"]).resolved().discovery is False

    def test_in_process_database_has_no_shell(self) -> None:
        with pytest.raises(NotSupportedError, match="python -m rqlite_embedded"):
            DatabaseClient.settings_to_cmd_args_env({**DEFAULTS, "NAME": ":memory:"}, [])


class TestTestDatabases:
    def test_real_database_is_refused(self, monkeypatch: pytest.MonkeyPatch) -> None:
        other = connections["other"]
        for real, test in (
            ({"NAME": "", "HOST": "a,b:4011"}, "http://B:4011"),
            ({"NAME": "shop.db", "HOST": ""}, "shop.db"),
            ({"NAME": Path("shop.db"), "HOST": ""}, "./shop.db"),
            ({"NAME": "http://a:4001", "HOST": ""}, "http://a:4001/"),
        ):
            for key, value in {
                **real,
                "TEST": {**other.settings_dict["TEST"], "NAME": test},
            }.items():
                monkeypatch.setitem(other.settings_dict, key, value)
            with pytest.raises(ImproperlyConfigured, match="tests would delete"):
                other.creation.create_test_db(verbosity=0)

    def test_create_clone_and_destroy(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        other = connections["other"]
        path = tmp_path / "test.db"
        test = {**other.settings_dict["TEST"], "NAME": path}
        for key, value in {"TEST": test, "NAME": "", "HOST": "127.0.0.1", "PORT": 1}.items():
            monkeypatch.setitem(other.settings_dict, key, value)
        other.creation.create_test_db(verbosity=0)
        assert "shop_customer" in other.introspection.table_names()
        other.creation.clone_test_db("2", verbosity=0)
        assert (tmp_path / "test_2.db").exists()
        other.creation.destroy_test_db(suffix="2", verbosity=0)
        assert not (tmp_path / "test_2.db").exists()
        assert other.settings_dict["HOST"] == ""
        other.creation.destroy_test_db("", verbosity=0)
        assert not path.exists()
        assert (other.settings_dict["HOST"], other.settings_dict["PORT"]) == ("127.0.0.1", 1)
        monkeypatch.undo()
        other.close()

    @pytest.mark.every_case
    @pytest.mark.parametrize("keepdb", [False, True])
    def test_file_of_an_earlier_run(self, tmp_path: Path, keepdb: bool) -> None:
        file = tmp_path / "test.db"
        file.touch()
        given = connections["other"].settings_dict
        wrapper = DatabaseWrapper({**given, "TEST": {"NAME": file}}, "earlier")

        wrapper.creation._create_test_db(0, autoclobber=True, keepdb=keepdb)

        assert file.exists() is keepdb

    def test_server_is_emptied(self, url: str) -> None:
        with closing(pyrqlite.connect(url, autocommit=True)) as raw:
            raw.execute('CREATE TABLE "a ""b" (x PRIMARY KEY)')
            raw.execute('CREATE VIEW v AS SELECT * FROM "a ""b"')
            raw.execute(
                'CREATE TABLE c (x UNIQUE REFERENCES "a ""b", y REFERENCES d (x) ON DELETE CASCADE)'
            )
            raw.execute("CREATE TABLE d (x UNIQUE, y REFERENCES c (x) ON DELETE CASCADE)")
            connections["other"].creation._destroy_test_db(url, 0)
            left = raw.execute("SELECT name FROM sqlite_master WHERE name NOT GLOB '_pyrqlite_*'")
            assert left.fetchall() == []


@pytest.mark.usefixtures("shop")
class TestConnections:
    def test_is_usable(self, url: str) -> None:
        assert connection.is_usable()
        dead = DatabaseWrapper({**connection.settings_dict, "NAME": "http://127.0.0.1:1"}, "dead")
        with pytest.raises(OperationalError):
            dead.ensure_connection()
        dead.connection = pyrqlite.connect("http://127.0.0.1:1", autocommit=True)
        assert not dead.is_usable()
        dead.close()

    @pytest.mark.parametrize("age", [0, None])
    def test_cleanup_after_a_failed_request_sends_nothing(self, age: int | None) -> None:
        """Without a leader, a ping would block the worker for a second timeout."""
        other = DatabaseWrapper({**connection.settings_dict, "CONN_MAX_AGE": age}, "default")
        with pytest.raises(OperationalError), other.cursor() as cursor:
            cursor.execute("SELECT abs(-9223372036854775807 - 1)")
        with mock.patch.object(other.connection, "_run") as run:
            other.close_if_unusable_or_obsolete()
        assert not run.called
        assert other.connection is None

    def test_each_thread_has_its_own_connection(self) -> None:
        assert in_a_thread(lambda: connection.connection is None)

    def test_closing_discards_uncommitted_writes(self) -> None:
        connection.set_autocommit(False)
        Customer.objects.create(name="ann")
        with pytest.warns(UncommittedWarning):
            connection.close()
        assert not Customer.objects.exists()

    def test_exactly_once_table_is_hidden(self, url: str) -> None:
        use("default", url)
        Customer.objects.create(name="ann")
        with connection.cursor() as cursor:
            cursor.execute("SELECT count(*) FROM _pyrqlite_slots")
            assert cursor.fetchone() == (1,)
        assert connection.introspection.table_names() == ["shop_customer", "shop_order"]

    def test_raw_values_have_pythons_types(self) -> None:
        at = datetime.datetime(2024, 2, 29, 12, 30, 0, 5, tzinfo=datetime.UTC)
        customer = Customer.objects.create(name="100%", since=at)
        Order.objects.create(customer=customer, at=at, paid=True)
        with connection.cursor() as cursor:
            cursor.execute("SELECT name, since FROM shop_customer WHERE name = '100%'")
            assert cursor.fetchall() == [("100%", at.replace(tzinfo=None))]
            cursor.execute("SELECT paid FROM shop_order WHERE 5 %% 3 = %(n)s", {"n": 2})
            assert cursor.fetchone() == (True,)
            cursor.execute("UPDATE shop_order SET paid = 0")
            assert (cursor.fetchone(), cursor.fetchall(), cursor.rowcount) == (None, [], 1)

    def test_flush_is_one_request(self) -> None:
        customer = Customer.objects.create(name="ann")
        Order.objects.create(customer=customer, at=timezone.now())
        statements = connection.ops.sql_flush(
            no_style(),
            ["shop_customer"],
            reset_sequences=True,
            allow_cascade=True,
        )
        assert len(statements) == 3
        connection.ops.execute_sql_flush(statements)
        assert not Customer.objects.exists()
        assert not Order.objects.exists()
        assert Customer.objects.create(name="ann").pk == 1

    def test_bulk_batch_size(self) -> None:
        key, name = (Customer._meta.get_field(field) for field in ("id", "name"))
        assert connection.ops.bulk_batch_size([key], range(40_000)) == 32_766
        assert connection.ops.bulk_batch_size([key, name], range(40_000)) < 2000

    def test_inspectdb(self) -> None:
        out = io.StringIO()
        call_command("inspectdb", stdout=out)
        text = out.getvalue()
        assert "class ShopOrder(models.Model):" in text
        assert "customer = models.ForeignKey(ShopCustomer" in text


@pytest.mark.usefixtures("shop")
class TestFunctions:
    def test_dates_in_a_zone(self) -> None:
        at = datetime.datetime(2024, 3, 31, 22, 30, tzinfo=datetime.UTC)
        Customer.objects.create(name="ann", since=at)
        with timezone.override("Europe/Berlin"):
            found = Customer.objects.annotate(day=TruncDate("since"), hour=ExtractHour("since"))
            assert found.values_list("day", "hour").get() == (datetime.date(2024, 4, 1), 0)
            assert Customer.objects.filter(since__date=datetime.date(2024, 4, 1)).count() == 1
            last = Customer.objects.aggregate(last=TruncDate(Max("since")))
            assert last == {"last": datetime.date(2024, 4, 1)}

    def test_statistics_with_a_filter(self) -> None:
        for number in range(5):
            Customer.objects.create(name=str(number), balance=number * 10)
        spread = StdDev("balance", filter=models.Q(balance__lt=40))
        assert Customer.objects.aggregate(spread=spread)["spread"] == pytest.approx(11.180339887)
        assert Customer.objects.annotate(r=Sqrt("balance")).order_by(
            "-r"
        ).first().r == pytest.approx(40**0.5)

    def test_statistical_aggregates_refuse_windows(self) -> None:
        spread = models.Window(StdDev("balance"))
        with pytest.raises(NotSupportedError, match=r"STDDEV_POP.*cannot be used as a window"):
            list(Customer.objects.annotate(spread=spread))

    def test_hashes_and_regex_work_with_and_without_extensions(self) -> None:
        Customer.objects.create(name="ann")
        query = Customer.objects.annotate(hash=MD5("name")).values_list("hash", flat=True)
        assert query.get() == "7e0d7f8a5d96c24ffcc840f31bce72b2"
        assert Customer.objects.filter(name__regex="^a.n").count() == 1


def test_memory_is_shared_by_threads_and_outlives_connections() -> None:
    other = use("other", ":memory:")
    make_tables(other)
    in_a_thread(lambda: Customer.objects.using("other").create(name="ann"))
    other.close()
    assert Customer.objects.using("other").get().name == "ann"
    thread = threading.Thread(target=lambda: connections["other"].close())
    thread.start()
    thread.join()
    other.creation._destroy_test_db(":memory:", 0)
    other.close()
    assert other.introspection.table_names() == []
    other.close()


@override_settings(USE_TZ=False)
def test_extract_without_time_zone_support(shop: Any) -> None:
    Customer.objects.create(name="ann", since=datetime.datetime(2024, 1, 1, 5))
    assert Customer.objects.annotate(h=ExtractHour("since")).get().h == 5


def test_a_test_server_cannot_be_cloned() -> None:
    database = DatabaseWrapper({**DEFAULTS, "NAME": "http://localhost:4001"}, "tests")

    with pytest.raises(NotSupportedError, match="a server for each process"):
        database.creation.get_test_db_clone_settings("1")
