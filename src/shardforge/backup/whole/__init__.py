"""Restores everything into an empty cluster, which then equals the original. See docs/internals/restore.md.

    restoring    plans the restore, and writes its final transaction like a standby's first step
    replacement  decides what happens to the cluster's existing roles, databases and schemas
    commit_keys  hides the commit key records until their transactions' rows are visible
    settings     decides which ALTER SYSTEM settings are restored
    processes    makes each process release its reserved oids and terminate the sessions of replaced roles

Invariant: objects keep their oids, and their rows get storage numbers that this cluster has never used.
"""
