"""Make a write have the same effect on every node and in every replay.

rqlite replicates statements, not rows. Each node executes a write itself, and may do so again after
a restart. A write that reads a clock or a random source, or depends on the query plan, would make
the nodes diverge silently.

`static_rewrites` runs these steps once per statement and schema:

    module          rule                                     without it, nodes would
    tie_breaking    add a key to an ambiguous ORDER BY       choose different rows for a LIMIT
    defaults        inline volatile DEFAULTs                 evaluate them with their own clocks
    computed_times  guard computed date function arguments   read their clocks for a stored 'now'
    random_values   fail if random() runs for several rows   store the same value in all those rows
    warnings        warn if no rewrite is possible           diverge silently

For each execution, `freeze` then replaces the volatile calls with constants.

Four modules provide the analysis: `volatile_calls` finds the calls to replace, `tied_queries` finds
the queries whose order matters, `functional_dependencies` decides whether their rows can tie, and
`scan_order` asks SQLite in which order it finds them.
"""
