"""A shard is a span of the key space, replicated by a Raft group with its own log and its own engine.

A `Replica` is one node's copy of a shard. A command takes this way:

    Replica.propose(command)             queued; a few iterations of the loop share one log entry
    RawNode.propose(entry)               the Raft core puts it into the log (`raft/`)
    RaftLog.append, try_write            on disk here, while the followers get it too
    Application.apply(command)           once a majority has it: one batch for the engine, with the entry's number
    done(outcome)                        the proposer is told

`descriptor`, `command`, `split` and `application` decide without waiting. `host` holds all replicas of a node, and
`router` finds the shard of a key. `client` calls the leader of any shard, `snapshot/` copies a replica's state to
another node, and `repair/` deals with damaged files.

Invariants: every replica applies the same commands in the same order, each batch together with its entry's number.
Nothing here knows what a table is.
"""
