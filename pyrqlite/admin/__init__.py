"""Cluster administration: membership, backups, health checks and data verification.

`_admin` has the API, which uses `_node_operations`, `_backup` and `_sql_files`. `_diagnosis` is
`check`, and `_verify` is `verify`. `_import` and `_schema_needs` examine a SQLite file.
"""

from pyrqlite._cluster.node_info import NodeInfo, Readiness
from pyrqlite.admin._admin import Admin
from pyrqlite.admin._diagnosis import Diagnosis, Finding, check
from pyrqlite.admin._verify import Report, verify
from pyrqlite.admin._verify.report import ComparedNode, ComparedRow, TableReport

__all__ = [
    "Admin",
    "ComparedNode",
    "ComparedRow",
    "Diagnosis",
    "Finding",
    "NodeInfo",
    "Readiness",
    "Report",
    "TableReport",
    "check",
    "verify",
]
