"""State that sessions share: advisory locks, notification channels, sequences and process ids.

    advisory_table    the controller's table of all advisory locks
    advisory_client   the advisory locks that this process's sessions hold or wait for
    channels          LISTEN and NOTIFY within one process
    notifications     delivery of NOTIFY to listeners in other processes
    commit_order      orders notifications by the commit timestamps of their transactions
    sequence_use      the lock that protects a sequence's definition while a session allocates values from it
    process_ids       gives each session a process id that is unique in the cluster
    audit_log         this process's audit log, which rejects audited work while it cannot be written
    audit_quota       limits the audit lines that unauthenticated clients can cause
    logs              the counters and files of this process's Raft logs

Invariant: a process is considered alive until it is removed from the roster, the cluster's list of live processes. An
unresponsive process keeps its locks, and messages to it are not dropped.
"""
