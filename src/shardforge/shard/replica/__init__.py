"""Implements a replica: one node's copy of a shard. `Replica` (`replica`) owns and drives the following parts.

    machine     `replica.machine`: the engine and the log, and the application of entries
    member      `replica.group`: the Raft core, the group's members and leader, and the messages to them
    proposals   the commands that are waiting for an entry or for its outcome
    log_writer  writes and syncs the log
    flushing    flushes the engine, and decides when to truncate the log
    compaction  reclaims the space of removed data
    staging     holds a snapshot between its arrival and its installation
    repair      rebuilds corrupt files from another member

The parts have no reference to the replica, and use callbacks instead. `reader` reads a replica's rows.

All replicas of a node share the services in `context`, including:

    turns       group commit: decides when replicas turn their queued commands into entries, using `pacing`
    passes      runs the replicas that have work, and issues their log syncs together
    sleep       stops ticking idle groups, and sends one combined heartbeat for all of them
"""
