"""Handles writes that are too large for one log entry or for memory.

`streaming` sends a large transaction's writes to their shards before its COMMIT. They are stored there as *intents*
(uncommitted writes), which `streamed` tracks. `loaded` handles the rows of a large COPY, which become sorted files.
`ingest` adds sorted files to the shards' storage engines, and `pieces` replicates those files through the Raft logs.

Invariant: no other transaction sees streamed intents before their transaction commits.
"""
