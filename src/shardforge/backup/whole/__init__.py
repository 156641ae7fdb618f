"""A restore of everything into an empty cluster, which becomes the backup's cluster. See docs/internals/restore.md.

    restoring    plans such a restore, and writes its last transaction as a standby writes its first
    replacement  decides what becomes of the roles, databases and schemas that the cluster has already
    commit_keys  keeps the records of commit keys out of sight until their rows are seen
    settings     decides which settings of ALTER SYSTEM are restored
    processes    each process gives up its reserved oids, and ends the sessions of replaced roles

Invariant: objects keep their oids, and their rows get storage numbers that this cluster has never used.
"""
