"""Faults and maintenance on the cluster that the guides prescribe."""
