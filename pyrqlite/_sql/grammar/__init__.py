"""SQLite's grammar, by recursive descent: one method for each rule. Each module adds rules to the one before it.

    reader  ->  expressions  ->  queries  ->  writes  ->  definitions  ->  statements

For a new clause, add a field to its node in `tree.py`, and read it in the method of that rule. The grammar takes
all that SQLite takes, and a little more: whether a statement is valid is for the server to say.

Source of the rules: https://www.sqlite.org/lang.html
"""
