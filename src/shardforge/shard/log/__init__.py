"""This package connects the Raft core (`raft/`) with a shard's stored log.

log         the interface of a shard's log, and a log in memory
consensus   makes a Raft node from what a log and an engine hold
"""
