"""Reads a *copy*: a replica on this machine that serves a process's reads instead of the leader (rule R10).

    copy            the base class, and the reader for a follower in this process
    mirror          the reader for a replica of another process, which is called the replica's *owner*
    boards          shared-memory ring buffers in which owners publish changes to their readers
    pending_keys    the keys for which a copy may be missing a commit

Nothing in this package sends a call or waits. `shard/sharing/` opens the copies and fetches their read indexes.

Invariant: a copy that cannot prove that it is current refuses the read, and the reader calls the leader instead.
"""
