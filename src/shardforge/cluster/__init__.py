"""Decides cluster membership and the placement of replicas and leaders.

The controller (`node.controller`) calls these functions once per round with the nodes' reports, and executes their
decisions.

    members, liveness    which nodes are members, and which respond
    claims               which process owns a node id when a data directory may have been copied
    links, exclusion     which network links are cut, and which nodes keep serving
    health               which replicas are corrupt, stopped or lagging
    reserving            which processes get no clients and no data, and which machines run one more instead
    placement            where the replicas of one shard belong
    rebalance, leaders   which replica moves and leader transfers balance the nodes
    manual_moves         the moves that an operator requests
    plan                 combines the above for all shards into the actions of one round
    empty_nodes          why a node gets no data
    goal                 the next safe membership change of one shard
    size_limit           the size above which a shard is split
    splitpoint, merging  where to split a shard, and which adjacent shards to merge
    status               the document that `shardforge cluster status --json` prints

Invariant: the decisions are plain functions that neither send messages nor wait.
"""
