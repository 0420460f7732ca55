"""Turn a statement that writes into a request, and read its results.

autocommit       applies a write outside of transactions
write_batch      builds the statements for one `execute` or `executemany`
multi_row_insert decides whether an INSERT of many rows can run like `executemany`
returning        gets exact values from a RETURNING clause
key_reservation  chooses the primary keys of new rows before they are inserted
feature_gate     refuses SQL that only some nodes can compile
"""
