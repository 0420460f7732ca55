"""The subcommands: `backup`, `changes`, `check`, `load`, `prepare_upgrade`, `run`, `track`, `verify`.

`run_sql` is the shell, `start_cluster` starts a local cluster, and `nodes` manages the members.
"""
