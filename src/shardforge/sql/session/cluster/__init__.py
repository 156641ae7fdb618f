"""This package holds the questions that a process asks the others about their sessions, and the answers to them.

`sql.assembly.share` makes an instance answer these questions. It is not called for an instance for stale reads, whose
sessions therefore see only each other.

    activity          pg_stat_activity, the progress views, and the state of replication
    statistics        the counters of tables, databases and logs, and their resets
    lock_view         pg_locks
    statements        pg_stat_statements
    backends          the functions that cancel or end a session, and that find who blocks it
    system_settings   the values of ALTER SYSTEM, which every process reloads
"""
