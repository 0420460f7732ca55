"""The comparison of what the nodes of a cluster hold."""

from pyrqlite.admin._verify.comparison import verify
from pyrqlite.admin._verify.report import Report

__all__ = ["Report", "verify"]
