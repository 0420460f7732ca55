"""The Django application of the endurance run."""

ACCOUNTS = 200
BALANCE = 1000  # of each account, at the start
LETTERS = 100_000
