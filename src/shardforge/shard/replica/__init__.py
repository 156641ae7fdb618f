"""A replica is one node's copy of a shard. `Replica` (`replica`) holds the following parts, and drives them.

    machine     `replica.machine`: the engine and the log, and the application of entries
    member      `replica.group`: the Raft core, the group's members and leader, and the messages to them
    proposals   the commands that wait for an entry, or for its outcome
    log_writer  writes and syncs the log
    flushing    makes the engine durable, and decides when the log is cut
    compaction  gives back the space of removed data
    staging     holds a snapshot between its arrival and its installation
    repair      rebuilds damaged files from another member

No part knows the replica. A part that needs something of it gets a callback. `reader` reads the rows of a replica.

All replicas of a node share the services in `context`, among them:

    turns       decides when replicas make entries of their queued commands, by the rules of `pacing`
    passes      lets the replicas that have work take their steps, and runs their syncs together
    sleep       stops the ticks of idle groups, and sends one beat for all of them
"""
