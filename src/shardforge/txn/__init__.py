"""This package runs transactions over many shards. `coordinator.py` is the entry point: it begins, commits and ends
them.

A transaction keeps its writes in memory and holds row locks. COMMIT follows six rules, which the code quotes by number.
docs/ARCHITECTURE.md gives the reason and an example for each.

R1  Row locks exclude writers; readers ignore them. COMMIT first marks every written key as "commit in progress", and
    then draws its timestamp. A command names the term in which its pending commit was set, and is refused in any other
    term.
R2  A reader at timestamp `ts` waits for each commit in progress, unless that commit is sure to get a timestamp above
    `ts`. A read without a timestamp waits for all of them.
R3  A serializable transaction fails when a key or span that it has read was changed after its snapshot. Rows that were
    locked but not written are checked at every isolation level.
R4  Each write names the version that it was computed from. It is refused when there is a newer one.
R5  The record at the anchor key decides whether a transaction is committed. It is written once. Whoever finds a
    transaction without a coordinator writes ABORTED there first.
R6  A new leader answers only after an entry of its own term is applied.

    a transaction     transaction  writes  reads  spans  locks  waits  deadlock  bulk/ (large ones)
    COMMIT            commit, commit_part  commit_keys  resolver (what a crash left)  oracle, timestamps
    shards            participant (one shard)  store (all of them)  shards/ (the map, splits, merges)
    old versions      snapshots  garbage  holds  history  feed
    replica reads     closed  standby  following  followed  read_index  replica_store
"""
