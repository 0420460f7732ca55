"""Convert write statements to requests, and interpret their results.

autocommit          applies a write outside a transaction
no_op_ddl           confirms with a read that DDL would change nothing
write_batch         builds the statements for one `execute` or `executemany`
multi_row_insert    decides whether a multi-row INSERT can run like `executemany`
returning           gets exact values from a RETURNING clause
key_reservation     chooses primary keys for new rows before they are inserted
foreign_key_choice  reports a connection that disagrees with `-fk`
feature_gate        rejects SQL that only some nodes can compile
"""
