"""Lets the processes of a machine read the copies that lie on it (docs/internals/copies.md).

    copies          the one entry for transactions: snapshots, and copies that are ready for them
    snapshots       the controller's last timestamp, from shared memory or by one question for the whole machine
    read_indexes    fetches a follower's read index, and waits until that is applied
    commit_ends     waits on a busy leader's board for the commits that hide a key
    mirrors         opens the replicas of other processes, and closes those that do not pay
    loans           the owner's side: it posts a replica's writes, pending commits and lease
    checkpoints     links to a replica's files, which a bulk worker reads
    rounds          one question for all who have come before it leaves
    machine         the other processes, as this one sees them

Invariant: no process waits for another one without a limit. After that limit it calls the leader.
"""
