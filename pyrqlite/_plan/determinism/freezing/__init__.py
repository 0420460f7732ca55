"""Replace the clock, random and counter calls of a statement with constants.

These steps run once for each statement and schema:

    module          rule                                     without it, nodes would
    views           copy volatile views into the write       read a view at different times
    defaults        inline volatile DEFAULTs                 evaluate them with their own clocks
    computed_times  guard computed date function arguments   read their clocks for a stored 'now'
    random_values   fail if random() runs for several rows   store the same value in all those rows

For each execution, `freeze` then replaces the calls that `volatile_calls` has found.
`query_times` does the same job for a query, which needs only the time.
"""
