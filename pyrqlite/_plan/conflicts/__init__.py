"""Work out what a statement reads and writes, so that a commit can detect conflicts with other clients.

| module | what it has |
|---|---|
| `conflict_ranges` | the parts of the database that have a version; read sets and write sets consist of them |
| `read_write_sets` | the regions that a statement reads and writes |
| `read_set_completeness` | whether those regions include all that its result depends on |
| `predicate` | the sets of rows that a transaction fetches, and the SQL for that |
| `predicate_ranges` | the regions that change if the rows of a predicate do |
| `schema_fingerprint` | SQL that detects a change of the definitions that a plan relies on |
"""
