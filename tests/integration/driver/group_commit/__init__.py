"""Group commit: requests from several threads or tasks are merged into one."""
