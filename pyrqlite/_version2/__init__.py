"""The pyrqlite 2 interface: `from pyrqlite import dbapi2; dbapi2.connect(host=..., port=...)`.

`legacy_connection`, `legacy_cursor` and `legacy_types` implement it, and `pyrqlite.dbapi2` and its
neighbours provide the import paths. The rest of the driver never imports this package.
"""

import sys

import pyrqlite
from pyrqlite._protocol.capabilities import OLDEST_SQLITE

if not hasattr(sys.modules.get("sqlalchemy_rqlite", pyrqlite), "run_transaction"):
    # The old sqlalchemy-rqlite dialect imports `dbapi2`. Refuse to work with it, because it
    # would silently run transactions in autocommit mode.
    raise ImportError(
        "sqlalchemy-rqlite 2 has replaced the SQLAlchemy dialect included in pyrqlite 3. Run "
        "`pip uninstall sqlalchemy-rqlite`, then run `pip install --force-reinstall --no-deps .` "
        "in your clone of pyrqlite"
    )

__project__ = "pyrqlite"

UNLIMITED_REDIRECTS = -1

# SQLAlchemy's SQLite dialect reads these attributes.
sqlite_version_info = OLDEST_SQLITE
sqlite_version = ".".join(map(str, OLDEST_SQLITE))
