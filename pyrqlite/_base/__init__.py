"""The code that the synchronous and asyncio interfaces share.

`connection_base`, `cursor_base`, `stream_base` and `block_base` define the base classes. They use
`arrow` to convert results, `instrumentation` to report calls, and `lease_renewal` to keep locks.
`sqlite3_registry` applies the adapters and converters that the application has given to `sqlite3`.
`connect_arguments` gives both `connect` functions their signature and docstring.
"""
