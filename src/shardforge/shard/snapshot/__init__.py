"""This package transfers a replica's state to another node, for a follower that the log can no longer bring up to date.

The leader pins its engine's state (`pins`) and announces it. The follower pulls its files in checksummed pieces
(`fetch`), no faster than its `Pace` allows. `transfer` defines the messages. `shard/host/snapshot_service.py`
answers the pulls, and `shard/replica/staging.py` keeps the fetched engine until it is installed.

Invariant: a snapshot is installed whole or not at all. A transfer that breaks off resumes at the last piece.
"""
