"""Alembic environment that runs all pending migrations atomically, under a lock."""

from alembic import context
from models import Base
from sqlalchemy import create_engine

url = context.config.get_main_option("sqlalchemy.url")
engine = create_engine(url)
with engine.connect() as holder, engine.connect() as connection:
    # The lock prevents concurrent migrations. A separate connection holds it across commits.
    holder.exec_driver_sql("PRAGMA busy_timeout = 2000000000")  # milliseconds: 23 days
    holder.connection.lock("alembic")
    context.configure(
        connection=connection,
        target_metadata=Base.metadata,
        # SQLite's ALTER TABLE is limited, so batch mode rebuilds the table instead.
        render_as_batch=True,
        # Run all migrations, including DDL, in one transaction: a failed upgrade changes nothing.
        transactional_ddl=True,
    )
    with context.begin_transaction():
        context.run_migrations()
engine.dispose()
