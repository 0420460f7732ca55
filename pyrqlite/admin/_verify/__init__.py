"""Verify that all nodes in a cluster hold the same data."""

from pyrqlite.admin._verify.comparison import verify
from pyrqlite.admin._verify.report import Report

__all__ = ["Report", "verify"]
