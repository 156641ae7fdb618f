"""A *copy* is a replica on this machine that a process reads in place of the shard's leader (rule R10).

    copy            what all copies share, and the process's own follower
    mirror          a replica of another process, which is called its *owner*
    boards          what owners tell their readers in shared memory
    pending_keys    the keys on which a copy may lack a commit

Nothing here makes a call or waits. `shard/sharing/` opens the copies, and fetches what they need.
Invariant: a copy that cannot be sure says so, and its reader calls the leader.
"""
