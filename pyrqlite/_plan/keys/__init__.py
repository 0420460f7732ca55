"""Allocate INTEGER PRIMARY KEY values, which a transaction needs before it commits.

key_injection     rewrites an INSERT to accept driver-assigned keys, and reserves key ranges
max_key_changes   tracks how a write changes each table's largest key
"""
