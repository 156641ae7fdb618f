"""This package runs the transactions of a process's own clients. `coordinator.py` begins, commits and ends them.

A transaction keeps its writes here until COMMIT. Its locks and pending commits are at the leaders of its shards, which
it calls through `shard.client`. docs/ARCHITECTURE.md has the rules R1 to R9 that the code quotes.

    a transaction     transaction  states  writes  point_reads  spans  bulk/ (large ones)
    its locks         locking  conditional_locks  statement_locks  row_locks  escalation
    its past          savepoints  undo_log  hidden (what its statements must not see)
    COMMIT            commit  attempt  commit_keys  records
    the process       store  membership  reclaim  deadlock
    old versions      snapshots  feeds/ (commits in their order)  stale/ (stale reads)
    the controller    shards/ (its rows, the map)
"""
