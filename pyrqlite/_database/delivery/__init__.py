"""Send a request of writes exactly once, or as a dry run.

exactly_once     repeats a write whose answer was lost, with an idempotency key
write_request    puts the driver's statements around those of a write
dry_run          runs statements on the leader, and rolls them back
database_name    keeps two database names from sharing one cluster
retry_guard      keeps a retry helper from repeating a committed write
request_builder  finds the result of each statement of a request
"""
