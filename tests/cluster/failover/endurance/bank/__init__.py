"""The Django application of the endurance run."""

ACCOUNTS = 200
BALANCE = 1000  # each account's initial balance
LETTERS = 100_000
