"""Requests that a process sends to the other processes about their sessions, and the handlers for them.

Each request type is a `Question`. `sql.assembly.share` registers the handlers for an instance. It is not called for an
instance that serves stale reads, whose sessions therefore see only each other.

    activity          pg_stat_activity, the progress views, and the state of replication
    statistics        the counters of tables, databases and logs, and their resets
    lock_view         pg_locks
    statements        pg_stat_statements
    backends          the functions that cancel or terminate a session, or find what blocks it
    system_settings   the ALTER SYSTEM settings, which every process reloads
"""
