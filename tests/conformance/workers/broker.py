"""A Celery broker that needs no server, because it keeps each message in a file."""

from pathlib import Path
from typing import Any

from celery import Celery


def make_app(folder: Path) -> Any:
    """Return a Celery application whose queue is in `folder`."""
    for name in ("queue", "outbox"):
        (folder / name).mkdir(exist_ok=True)

    app = Celery(broker="filesystem://", set_as_current=False)
    app.conf.update(
        # At a prefetch limit, this transport stops polling for seconds.
        worker_prefetch_multiplier=0,
        worker_enable_remote_control=False,
        broker_transport_options={
            "polling_interval": 0.05,
            "data_folder_in": str(folder / "queue"),
            "data_folder_out": str(folder / "outbox"),
            "control_folder": str(folder / "control"),
        },
    )
    return app


def send_task(folder: Path, name: str, arguments: dict[str, object]) -> None:
    with make_app(folder) as app, app.connection_for_write() as connection:
        app.send_task(name, kwargs=arguments, connection=connection)

    # A worker must not see a message before it is complete.
    for message in (folder / "outbox").iterdir():
        message.rename(folder / "queue" / message.name)
