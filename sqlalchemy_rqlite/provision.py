"""Provisioning hooks, imported only by SQLAlchemy's test plugin."""

from typing import Any

from sqlalchemy import URL, Engine
from sqlalchemy.dialects.sqlite import provision as sqlite
from sqlalchemy.testing.provision import (
    create_db,
    drop_all_schema_objects,
    drop_db,
    follower_url_from_main,
    run_reap_dbs,
    stop_test_class_outside_fixtures,
    temp_table_keyword_args,
    upsert,
)


@create_db.for_db("rqlite")
@drop_db.for_db("rqlite")
def _skip_database(config: Any, engine: Engine, ident: str) -> None:
    """Skip creating or dropping a test database, because each test worker has its own server."""


@follower_url_from_main.for_db("rqlite")
def _keep_url(url: URL, ident: str) -> URL:
    return url


@run_reap_dbs.for_db("rqlite")
def _skip_reaping(url: URL, idents: object) -> None:
    """Skip the cleanup of test databases, because each server exits with its test worker."""


@stop_test_class_outside_fixtures.for_db("rqlite")
def _clean_up(config: Any, db: Engine, cls: type) -> None:
    # Some test classes expect a fresh in-memory database and do not drop their tables.
    drop_all_schema_objects(config, db)
    db.dispose()


@temp_table_keyword_args.for_db("rqlite")
def _temp_table_options(config: Any, engine: Engine) -> dict[str, list[str]]:
    return {"prefixes": ["TEMPORARY"]}


upsert.for_db("rqlite")(sqlite._upsert.fns["sqlite"])
