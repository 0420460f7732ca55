"""Choose the node for each request, and decide whether a failed request is sent again.

The entry point is `failover.send_request`. It is a flow: a generator that yields its I/O as steps
(`_transport/sans_io.py`), so blocking code and asyncio share it.

To change a rule of retry:

    to change                                              edit
    whether a failure is retried, for reads or writes      `_ACTIONS` in retry_decision.py
    which failure an HTTP status or error text counts as   `_STATUSES`, `_FAILURES_BY_MESSAGE`,
    `classify_response` there
    how long or how often to retry, and the pauses         retry_policies.py
    which node is next, redirects, second chances          `_Failover` in failover.py
    how long a failed node is avoided                      `FIRST_BACKOFF`, `MAX_BACKOFF` in node_pool.py
    when a request without a response is given up          watchdog.py
    how a write is resent after its response was lost      _database/delivery/exactly_once.py

`_ACTIONS` has a twin, `EXPECTED` in tests/unit/cluster/test_retry_decision.py: change both. test_failover.py beside
it holds what some statuses end in. The action WAIT ends in NoLeaderError (`failover._error`), so a failure that
has nothing to do with the leader needs a `Failure` and a message of its own. Never let this package resend a
write that may have been applied: it would be applied twice.

The modules, each of which imports only those below it:

    failover            the loop that sends a request until it succeeds or must fail
    watchdog            tells a slow request from one that will never be answered
    discovery           searches for the leader, and updates the list of nodes
    cluster             `Cluster`, the state that connections share
    dns_pinning         follows host names to new addresses, and notices another cluster there
    cluster_identity    decides whether a node belongs to our cluster
    address_health      what the watchdogs of one address share
    leader_probe        works out who leads from the statuses of several nodes
    node_pool           the known nodes, their backoff, and the leader
    node_info           parses the responses of /nodes and /leader
    retry_decision      the table from failure to action
    retry_policies      pauses, limits and deadlines
    credentials         the Authorization header
    single_flight       lets concurrent callers share one run of a flow
    reference_counting  shares objects between connections
"""
