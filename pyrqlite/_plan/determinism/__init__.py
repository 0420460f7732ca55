"""Make a write have the same effect on every node, and each time that it is replayed.

rqlite replicates statements, not rows. Each node executes a write itself, and may do so again after a restart. A
write that reads a clock or a random source, or depends on the query plan, would make the nodes diverge silently.

Once for each statement and schema, `static_rewrites` runs these steps:

    module          rule                                      without it, nodes would
    tie_breaking    add a key to an order that has ties       choose different rows for a LIMIT
    defaults        write out volatile DEFAULTs               evaluate them with their own clocks
    computed_times  guard computed arguments of date calls    read their clocks for a stored 'now'
    random_values   fail if random() runs for several rows    store one frozen value in all those rows
    warnings        warn of what no rewrite can mend          diverge without notice

For each execution, `freeze` then replaces the volatile calls with constants.

Two modules only analyse: `volatile_calls` finds the calls to replace, and `functional_dependencies` decides
whether rows can tie.
"""
