"""Connects the Raft core (`raft/`) to a shard's stored log.

log         the interface of a shard's log, and an in-memory implementation
consensus   creates a Raft node from the contents of a log and an engine
"""
