"""A transactional outbox in SQLAlchemy: outbox.py URL create | add FIRST END | relay | meet WORKERS

A relay ends when the file `stop` exists.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from pathlib import Path

from sqlalchemy import ForeignKey, create_engine, select
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker

from sqlalchemy_rqlite import run_transaction


class Base(DeclarativeBase):
    """All tables."""


class Message(Base):
    __tablename__ = "message"
    id: Mapped[int] = mapped_column(primary_key=True)
    number: Mapped[int]
    is_sent: Mapped[bool] = mapped_column(default=False, index=True)


class Delivery(Base):
    """No constraint keeps a message from having two of these: the driver has to."""

    __tablename__ = "delivery"
    id: Mapped[int] = mapped_column(primary_key=True)
    message_id: Mapped[int] = mapped_column(ForeignKey("message.id"))


def send(number: int) -> None:
    """If there is a file such as `7.SIGKILL`, the first relay that sends message 7 gets that signal."""
    print("sending", number, flush=True)
    for trap in Path().glob(f"{number}.SIG*"):
        trap.unlink()
        os.kill(os.getpid(), signal.Signals[trap.suffix[1:]])
    if command == "meet":
        Path(f"{number}.held").touch()
        while len([*Path().glob("*.held")]) < int(arguments[0]):
            time.sleep(0.1)


def relay(session: Session) -> bool:
    waiting = select(Message).where(~Message.is_sent).order_by(Message.id).limit(1)
    message = session.scalar(waiting.with_for_update(skip_locked=True))
    if message is None:
        return False
    send(message.number)
    message.is_sent = True
    session.add(Delivery(message_id=message.id))
    return True


url, command, *arguments = sys.argv[1:]
engine = create_engine(url)
sessions = sessionmaker(engine)
if command == "create":
    Base.metadata.create_all(engine)
elif command == "add":
    for number in range(*map(int, arguments)):
        with sessions.begin() as session:
            session.add(Message(number=number))
elif command == "meet":
    with sessions.begin() as session:
        assert relay(session)
else:
    print("ready", flush=True)
    while not Path("stop").exists():
        if not run_transaction(sessions, relay):
            time.sleep(0.2)
engine.dispose()
