"""Runs the transactions of this process's clients. `coordinator.py` begins, commits and ends them.

A transaction buffers its writes in this process until COMMIT. Its locks and pending commits are held by the leaders of
its shards, which it calls through `shard.client`. The code cites the rules R1 to R12 of docs/ARCHITECTURE.md by number.

    reads and writes     transaction  states  writes  point_reads  spans  bulk/ (large transactions)
    locks                locking  conditional_locks  statement_locks  row_locks  escalation
    undo and visibility  savepoints  undo_log  hidden (own writes that a statement must not see)
    COMMIT               commit  attempt  commit_keys  records
    per-process state    store  membership  reclaim  deadlock
    old versions         snapshots  feeds/ (changes in commit order)  stale/ (stale reads)
    the controller       shards/ (the controller's rows and the shard map)
"""
