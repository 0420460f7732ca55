"""Determine what a statement reads and writes, so that a commit can detect conflicts.

| module | contents |
|---|---|
| `conflict_ranges` | the versioned parts of the database that make up read and write sets |
| `read_write_sets` | the conflict ranges that a statement reads and writes |
| `read_set_completeness` | whether a read set covers everything the result depends on |
| `predicate` | the row sets that a transaction fetches, and the SQL that fetches them |
| `stand_ins` | the columns that a fetch may leave out |
| `predicate_ranges` | the conflict ranges that cover a predicate's rows |
| `schema_fingerprint` | SQL that detects changes to the definitions a plan relies on |
"""
