"""Shards: spans of the key space, each replicated by a Raft group with its own log and storage engine.

A `Replica` is one node's copy of a shard. A command follows this path:

    Replica.propose(command)             queues it; the commands of one group commit ("turn") share a log entry
    RawNode.propose(entry)               the Raft core appends the entry to the log (`raft/`)
    RaftLog.append, try_write            writes the entry locally while it is sent to the followers
    Application.apply(command)           once a majority has the entry, turns the command into one engine batch
    done(outcome)                        reports the outcome to the proposer

Each layer below imports only the layers under it, even for annotations. A contract in pyproject.toml enforces this.

    services            assembles the services that a node runs on top of its replicas
    sharing/            lets the processes of a machine read any replica on that machine
    leader/             serves a shard's calls: reads, locks and commits
    oracle/             allocates timestamps and maintains the roster of live processes
    client/             finds the leader of a key and calls it
    copies/             reads followers in this process, and replicas of other processes on this machine
    host/               runs all replicas of a node
    replica/            one replica of a shard
    disk/, transport/   a replica's files; batched messages between processes
    repair/, calls/     recovery of shards without a healthy majority; request and response types
    snapshot/, log/, locks/, timeline/
                        snapshot transfer; Raft log storage; lock tables; the wall-clock times of timestamps
    state/              the replicated commands and their effect on an engine

Invariants: every replica applies the same commands in the same order, and writes each batch atomically with the index
of its log entry. This package has no notion of tables.
"""
