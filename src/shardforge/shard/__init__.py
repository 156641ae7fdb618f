"""A shard is a span of the key space, replicated by a Raft group with its own log and its own engine.

A `Replica` is one node's copy of a shard. A command takes this way:

    Replica.propose(command)             it is queued, and the commands of one turn share a log entry
    RawNode.propose(entry)               the Raft core puts the entry into the log (`raft/`)
    RaftLog.append, try_write            the entry is written here, while the followers get it too
    Application.apply(command)           once a majority has it, it becomes one batch for the engine
    done(outcome)                        the proposer is told

Each line of this list imports only lines below it, also for annotations. A contract in pyproject.toml checks that.

    services            puts together what a node runs over its replicas
    sharing/            lets the processes of a machine read the copies that lie on it
    leader/             answers the calls to a shard: reads, locks and commits
    oracle/             allocates timestamps, and keeps the roster of living processes
    client/             finds the leader of a key, and calls it
    copies/             reads a replica on this machine that does not lead in this process
    host/               runs all replicas of a node
    replica/            one copy of a shard
    disk/, transport/   a replica's files; the frames between processes
    repair/, calls/     saves shards without a healthy majority; defines calls and answers
    snapshot/, log/, locks/, timeline/
                        copies a replica; Raft over a log; lock tables; the times of timestamps
    state/              the commands, and what they do to an engine

Invariants: every replica applies the same commands in the same order, each batch together with its entry's number.
Nothing here knows what a table is.
"""
