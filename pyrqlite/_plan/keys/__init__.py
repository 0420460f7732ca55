"""The INTEGER PRIMARY KEYs of new rows, which a transaction has to know before it commits.

key_injection     rewrites an INSERT so that the driver can pass the keys; has the SQL that reserves them
max_key_changes   tells how a write changes the largest key of each table, which the next key follows
"""
