"""Serves stale reads: a node that holds every shard reads its own replicas at a closed timestamp, without any leader.

`closed` obtains closed timestamps from the leaders, `store` chooses the one to read at, and `reader` performs the
reads.

Invariant: a stale read either returns a complete result or is rejected.
"""
