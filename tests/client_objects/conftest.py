"""Fixtures for PEP 249 connections, and for comparing `pyrqlite.sqlite3` with SQLite."""

from tests.facade.conftest import compare as compare
from tests.facade.conftest import connection as connection
from tests.transactions.conftest import client as client
from tests.transactions.conftest import connect as connect
from tests.transactions.conftest import other as other
