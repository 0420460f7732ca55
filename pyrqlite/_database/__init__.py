"""Send statements to one database. The transactions of connections are built on this package.

state/           what connections share, and the session of each
system_tables/   the SQL for the driver's own tables
delivery/        requests that are applied exactly once, and dry runs
reads/, writes/  from a statement to its request, and from the results to rows and counts
prepare          replaces clocks and random numbers by constants
schema_loader    fills the schema cache
group_commit     merges concurrent requests
leases           the database lock
"""
