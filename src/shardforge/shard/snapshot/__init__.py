"""Transfers a replica's state to another node, for a follower that can no longer catch up from the log.

The leader pins its engine's state (`pins`) and announces it. The follower pulls the files in checksummed pieces
(`fetch`), subject to a rate limit. `transfer` defines the messages. `shard/host/snapshot_service.py` serves the
pulls, and `shard/replica/staging.py` holds the fetched engine until it is installed.

Invariant: a snapshot is installed atomically. An interrupted transfer resumes at the last piece.
"""
