"""The code that the synchronous and asyncio interfaces share.

`connection_base`, `cursor_base` and `stream_base` define the base classes. They use `arrow` to
convert results, `instrumentation` to report calls, and `lease_renewal` to keep locks between calls.
"""
