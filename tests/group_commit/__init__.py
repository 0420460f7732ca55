"""Requests of several threads or tasks that go as one."""
