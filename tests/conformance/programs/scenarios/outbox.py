"""A transactional outbox in SQLAlchemy.

Usage: outbox.py URL create | add FIRST END | relay | meet WORKERS

A relay exits when a file named `stop` exists.
"""

import os
import signal
import sys
import time
from pathlib import Path

from sqlalchemy import ForeignKey, create_engine, select
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker

from sqlalchemy_rqlite import run_transaction


class Base(DeclarativeBase):
    """The declarative base."""


class Message(Base):
    __tablename__ = "message"
    id: Mapped[int] = mapped_column(primary_key=True)
    number: Mapped[int]
    is_sent: Mapped[bool] = mapped_column(default=False, index=True)


class Delivery(Base):
    """`message_id` is deliberately not unique, so only the driver prevents duplicate deliveries."""

    __tablename__ = "delivery"
    id: Mapped[int] = mapped_column(primary_key=True)
    message_id: Mapped[int] = mapped_column(ForeignKey("message.id"))


def send(number: int) -> None:
    """Simulate sending a message.

    If a file such as `7.SIGKILL` exists, the first relay to send message 7 receives that signal.
    """
    print("sending", number, flush=True)
    for trap in Path().glob(f"{number}.SIG*"):
        trap.unlink()
        os.kill(os.getpid(), signal.Signals[trap.suffix[1:]])
    if command == "meet":
        Path(f"{number}.held").touch()
        while len(list(Path().glob("*.held"))) < int(arguments[0]):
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
