"""Administration of a cluster."""

from pyrqlite._cluster.node_info import NodeInfo, Readiness
from pyrqlite._verify import Report, verify
from pyrqlite.admin._admin import Admin

__all__ = ["Admin", "NodeInfo", "Readiness", "Report", "verify"]
