"""Workers that take jobs from a table with FOR UPDATE SKIP LOCKED.

Usage: python job_queue.py URL

Start any number of workers, on any number of machines, and add jobs with
`INSERT INTO job (address) VALUES ('ann@example.com')`.
"""

import sys
import time
from contextlib import closing

import sqlalchemy

import pyrqlite
import sqlalchemy_rqlite

SCHEMA = """
CREATE TABLE IF NOT EXISTS job (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    address TEXT NOT NULL,
    due INTEGER NOT NULL DEFAULT 0,
    attempt INTEGER NOT NULL DEFAULT 0
);
CREATE INDEX IF NOT EXISTS job_due ON job (due);
"""
DUE = "SELECT id, address FROM job WHERE due <= ? ORDER BY due LIMIT 1 FOR UPDATE SKIP LOCKED"
POSTPONE = "UPDATE job SET due = ?, attempt = attempt + 1 WHERE id = ?"


def send_mail(address: str) -> None:
    if "@" not in address:
        raise ValueError(f"not an address: {address}")
    print("mail to", address)


def try_next_job(connection: pyrqlite.Connection) -> bool:
    """Run a job, or postpone it by a minute if it fails. Return whether there was one."""
    now = int(time.time())
    job = connection.execute(DUE, (now,)).fetchone()
    if job is None:
        return False

    key, address = job
    try:
        with connection.transaction():  # a savepoint
            connection.execute("DELETE FROM job WHERE id = ?", (key,))
            send_mail(address)
    except ValueError:  # only the job's own errors, so that a conflict is still retried
        connection.execute(POSTPONE, (now + 60, key))
    return True


def run_ten_jobs(engine: sqlalchemy.Engine) -> None:
    """Run ten jobs in one transaction, which saves requests. If one fails, all ten run again.

    Use an `rqlite://` engine. On `sqlite+rqlite://`, the first write would block other writers until
    the batch ends.
    """
    job = sqlalchemy.Table("job", sqlalchemy.MetaData(), autoload_with=engine)
    query = job.select().order_by(job.c.id).limit(10).with_for_update(skip_locked=True)

    def run(connection: sqlalchemy.Connection) -> None:
        for row in connection.execute(query).all():
            send_mail(row.address)
            connection.execute(job.delete().where(job.c.id == row.id))

    sqlalchemy_rqlite.run_transaction(engine, run)


def main(url: str) -> None:
    with closing(pyrqlite.connect(url, autocommit=True, foreign_keys=True)) as connection:
        connection.executescript(SCHEMA)
        while True:
            if not pyrqlite.run_transaction(connection, try_next_job):
                time.sleep(1)


if __name__ == "__main__":
    main(sys.argv[1])
