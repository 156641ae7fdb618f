"""Handles writes that are too large for one log entry or for memory.

`streaming` writes a large transaction's rows as intents before its COMMIT, and `streamed` tracks those intents.
`loaded` handles the rows of a large COPY, which become sorted files. `ingest` links sorted files into the shards, and
`pieces` replicates them through the Raft logs.

Invariant: no other transaction sees streamed intents before their transaction commits.
"""
