"""This package carries writes that are too large for one log entry, or for memory.

`streaming` writes a large transaction's rows as intents long before its COMMIT, and `streamed` knows these intents.
`loaded` holds the rows of a large COPY, which become sorted files; `ingest` links such files into the
shards, and `pieces` sends them through the logs.

Invariant: no other transaction sees streamed intents before their COMMIT.
"""
