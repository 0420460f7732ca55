"""Connections of both interfaces: that of `sqlite3` beside its oracle, and that of PEP 249."""

from tests.facade.conftest import compare as compare
from tests.facade.conftest import connection as connection
from tests.transactions.conftest import connect as connect
from tests.transactions.conftest import one as one
from tests.transactions.conftest import other as other
