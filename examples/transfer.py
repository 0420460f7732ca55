"""Transfer money between two accounts in a serializable transaction.

Usage: python transfer.py URL FROM TO AMOUNT
"""

import sys
from contextlib import closing

import pyrqlite
from pyrqlite import Connection


class TooLittle(Exception):
    """The account has insufficient funds."""


def transfer(connection: Connection, giver: str, taker: str, amount: int) -> int:
    """Transfer a positive `amount` atomically and return the source account's new balance."""

    def move(connection: Connection) -> int:
        # This function may be retried, so it must have no side effects outside the database.
        left = balance(connection, giver) - amount
        if left < 0:
            raise TooLittle(f"{giver} has only {left + amount}")
        set_balance(connection, giver, left)
        set_balance(connection, taker, balance(connection, taker) + amount)
        return left

    return pyrqlite.run_transaction(connection, move)


def balance(connection: Connection, name: str) -> int:
    row = connection.execute("SELECT balance FROM account WHERE name = ?", (name,)).fetchone()
    if row is None:
        raise KeyError(name)
    amount: int = row[0]
    return amount


def set_balance(connection: Connection, name: str, amount: int) -> None:
    connection.execute("UPDATE account SET balance = ? WHERE name = ?", (amount, name))


def main(url: str, giver: str, taker: str, amount: str) -> None:
    # If a response is lost, the driver resends the commit, which is still applied only once.
    with closing(pyrqlite.connect(url)) as connection:
        left = transfer(connection, giver, taker, int(amount))
    print(f"{giver} has {left} left")


if __name__ == "__main__":
    main(*sys.argv[1:])
