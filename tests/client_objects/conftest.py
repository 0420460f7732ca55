"""Fixtures for PEP 249 connections, and for comparing `pyrqlite.sqlite3` with SQLite."""

from tests.support.client_fixtures import client as client
from tests.support.client_fixtures import connect as connect
from tests.support.client_fixtures import other as other
from tests.support.client_fixtures import schema_script as schema_script
from tests.support.sqlite3_comparison import compare as compare
from tests.support.sqlite3_comparison import connection as connection
