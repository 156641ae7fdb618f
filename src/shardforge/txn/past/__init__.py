"""Stale reads: a node that holds every shard reads its own replicas at a closed timestamp, without any leader.

`closed` learns such timestamps from the leaders, and `store` runs the ordinary read-only transactions at them.
Invariant: a stale read returns everything or is refused.
"""
