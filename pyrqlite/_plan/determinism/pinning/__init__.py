"""Pin triggers: make them read their time and random values from the driver's request.

A node runs a trigger when it applies a write, which may be days after the leader did. The driver
cannot freeze a stored trigger for each write. Instead, it edits the trigger once, so that the
trigger reads its *inputs* from rows of the version table. `docs/protocol.md` shows the stored form.

| rule | without it | module |
|---|---|---|
| only insert text, between marks | a saved original would miss renames | trigger_text |
| write out the volatile DEFAULTs of its INSERTs | audit tables would differ | trigger_text |
| pin a time from a table, unless it is indexed | a stored 'now' would read each node's clock | trigger_text |
| also in a view of which a write cannot freeze a copy | the same | trigger_inputs |
| keep the original call as a fallback | other programs would get NULL | clock_calls |
| never encrypt a block twice with one key | random values would repeat | random_calls |
| a request stores the inputs, and deletes them | other programs would get a stale time | trigger_inputs |
| the time follows the order of commits | `updated_at > :last` would skip rows | trigger_inputs |
| subtract the lead of a fast client clock | everybody's time would stand still | trigger_inputs |
| a write renews outdated triggers in its own request | it could overtake the renewal | renewal |
| recreate all of a table's triggers, in order | their firing order would change | renewal |
| follow the stored texts through uncommitted DDL | a migration would store an old DEFAULT | write_pins |
| under the database lock, each write has its own inputs | its values would change at commit | write_pins |
| in other transactions, it still has its own key | its random values would change at commit | write_pins |

The rest of the driver sees triggers as they were written (`_sql/marked_text.py`). Only schema
fingerprints use the stored text, so a write fails if its triggers are no longer pinned.

Two releases that pinned differently would keep replacing each other's triggers. A change to the
inserted SQL therefore needs a new stored format.

If another program changes a column whose DEFAULT a pinned trigger has copied, the copy is outdated
until this driver next fires the trigger. Streamed queries and expressions such as `length(sql)` see
the stored text.
"""
