"""Parse and check the options that `pyrqlite.options` declares.

`values` parses and checks single values. `targets` splits a URL or the name of an embedded database,
after `spellings` has translated the other ways to write it, and `url_options` merges the result with
the keyword arguments. `schemes` recognizes a URL.
`sqlite3_arguments` translates the arguments of the interfaces that replace `sqlite3`.
"""
