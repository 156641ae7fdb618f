"""This package decides who is in the cluster, and where replicas and leaders belong.

The controller (`node.controller`) calls these functions once a round with what the nodes have reported, and carries out
their answers.

    members, liveness    who belongs, and who answers
    claims               which process is a node, when its data directory may have been copied
    links, exclusion     which links are cut, and which nodes serve meanwhile
    health               which replicas are damaged, stopped or behind
    placement            where the replicas of one shard belong
    rebalance, leaders   which moves make nodes more equal; byhand: the moves that an operator asks for
    plan                 all of this for all shards: what to do in this round
    goal                 the next safe membership change of one shard
    size_limit           the size above which a shard is split
    splitpoint, merging  where a shard is cut, and which neighbours become one
    status               the document that `shardforge cluster status --json` prints

Invariant: the decisions are plain functions, which send no message and do not wait.
"""
