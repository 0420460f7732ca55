"""The formats of rqlite's HTTP API: statements into requests, responses into results and errors.

Nothing here uses the network or chooses a node.

    endpoints             the paths that take SQL, and their URL parameters
    messages              statements as JSON, and their results
    error_mapping         from error texts and HTTP statuses to PEP 249's exceptions
    capabilities          what the servers can do, by their versions
    chained_transactions  several transactions, or PRAGMAs around one, in a single request
    foreign_keys_off      the SQL that turns foreign keys off for one transaction
    spool                 keeps large responses in a temporary file
"""
