"""Lets each process of a machine read any replica on that machine (docs/internals/copies.md).

A replica that is read instead of the shard's leader is called a *copy*. A copy that belongs to another process is read
through a *mirror*.

    copies          the entry point for transactions: snapshots, and copies that can serve them
    snapshots       gets the controller's last timestamp, from shared memory or with one request per machine
    read_indexes    fetches a follower's read index, and waits until it is applied
    commit_ends     polls a busy leader's shared memory until the commits that block a read have ended
    mirrors         opens the replicas of other processes, and closes those that are not worth their cost
    loans           the owner's side: publishes a replica's writes, pending commits and lease
    checkpoints     creates hard links to a replica's files for a bulk worker
    rounds          batches concurrent callers into one request
    machine         the other processes of this machine

Invariant: every wait for another process has a timeout, after which the reader falls back to calling the leader.
"""
