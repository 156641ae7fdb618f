"""Implements one member of a Raft group as a state machine without I/O.

The host, which is the code that embeds the member, drives it:

    node = RawNode(config)
    node.tick()                           at regular intervals
    node.step(message)                    for each message from another member
    node.propose(data)                    for each entry that a client submits
    while node.has_ready():
        ready = node.ready()
        send(ready.messages)
        write(ready.storage_append)       then node.stored(ready.storage_append), and send what it returns
        apply(ready.storage_apply)        then node.applied(ready.storage_apply)

Tests can therefore explore any order of events. `core` dispatches messages by role (`follower`, `election`, `leader`),
`log` and `tracker` track which entries are stored where, `confchange` and `quorum` compute configurations and
majorities, and `messages` defines the messages.

Invariant: nothing here blocks, reads a clock, uses unseeded randomness or accesses a disk.
Source: etcd-io/raft (the structure and the test scripts), Ongaro's thesis (the rules).

PURE, and so is every module of the package.
"""
