"""Models that match the latest migration."""

from sqlalchemy import CheckConstraint
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column


class Base(DeclarativeBase):
    """Declarative base for the models."""


class Account(Base):
    """A bank account that cannot be overdrawn."""

    __tablename__ = "account"
    id: Mapped[int] = mapped_column(primary_key=True)
    owner: Mapped[str]
    balance: Mapped[int] = mapped_column(server_default="0")
    __table_args__ = (CheckConstraint("balance >= 0", name="not_negative"),)
