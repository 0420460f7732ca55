"""The driver's writes have the same effect on every node and on every Raft log replay."""
