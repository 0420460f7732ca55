"""Route each request to a node, and decide whether to retry failed requests.

The entry point is `failover.send_request`. It is a flow: a generator that yields I/O operations
(see `_transport/sans_io.py`), so the sync and asyncio APIs share the same code.

    to change                                       edit
    whether a failed read or write is retried       `_ACTIONS` in retry_decision.py
    how a status or error message is classified     `_STATUSES`, `_FAILURES_BY_MESSAGE` and
                                                      `classify_response` in retry_decision.py
    retry limits and backoff                        retry_policies.py
    node order and redirect handling                `_Failover` in failover.py
    how long a failed node is avoided               `FIRST_BACKOFF`, `MAX_BACKOFF` in node_pool.py
    when a stalled request is abandoned             watchdog.py
    how a write is resent after a lost response     _database/delivery/exactly_once.py

Keep `_ACTIONS` in sync with `EXPECTED` in tests/unit/cluster/test_retry_decision.py. In the same
folder, test_failover.py checks the outcome of several HTTP statuses. The WAIT action eventually
raises NoLeaderError, so a failure unrelated to leadership needs its own `Failure` and message. This
package must never resend a write that may already have been applied.

Each module imports only the modules listed below it:

    backup_wait         retries a backup while the node is sending another backup
    failover            the retry loop
    watchdog            distinguishes slow requests from stalled requests
    discovery           searches for the leader and refreshes the node list
    cluster             `Cluster`, the state shared by connections
    dns_pinning         tracks DNS changes and detects a switch to another cluster
    cluster_identity    decides whether a node belongs to the current cluster
    address_health      per-address state shared by watchdogs
    leader_probe        determines the leader from several nodes' statuses
    node_pool           the known nodes, their backoff, and the leader
    node_info           parses /nodes and /leader responses
    retry_decision      maps each failure to a retry action
    retry_policies      backoff, retry limits and deadlines
    credentials         the Authorization header
    single_flight       lets concurrent callers share one run of a flow
    reference_counting  shares objects between connections
"""
