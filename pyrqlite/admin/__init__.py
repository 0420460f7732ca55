"""Administration of a cluster."""

from pyrqlite._cluster.node_info import NodeInfo, Readiness
from pyrqlite._verify import Report, verify
from pyrqlite._verify.report import ComparedNode, ComparedRow, TableReport
from pyrqlite.admin._admin import Admin

__all__ = [
    "Admin",
    "ComparedNode",
    "ComparedRow",
    "NodeInfo",
    "Readiness",
    "Report",
    "TableReport",
    "verify",
]
