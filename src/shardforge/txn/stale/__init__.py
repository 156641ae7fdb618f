"""Stale reads: a node that holds every shard reads its own replicas at a closed timestamp, without any leader.

`closed` learns such timestamps from the leaders, `store` chooses the one to read at, and `reader` reads.
Invariant: a stale read returns everything or is refused.
"""
