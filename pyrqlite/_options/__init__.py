"""Parse, check and document the options that `pyrqlite.options` declares.

`values` parses and checks single values, and `declared_types` checks their types. `targets` splits
a URL or the name of an embedded database, after `spellings` has translated the other ways to write
it. `schemes` recognizes a URL. `docstrings` lists the options in `connect`'s docstring.
`sqlite3_arguments` translates the arguments of the interfaces that replace `sqlite3`.
"""
