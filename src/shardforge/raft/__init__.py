"""This package implements one member of a Raft group, without any I/O. The host drives it:

    node = RawNode(config)
    node.tick()                           from time to time
    node.step(message)                    for each message of another member
    node.propose(data)                    for each entry that a client wants
    while node.has_ready():
        ready = node.ready()
        send(ready.messages)
        write(ready.storage_append)       then node.stored(ready.storage_append), and send what it returns
        apply(ready.storage_apply)        then node.applied(ready.storage_apply)

So every order of events can be tried in a test. `core` handles messages by role (`follower`, `election`, `leader`),
`log` and `tracker` know what is stored where, `confchange` and `quorum` do the arithmetic of membership, and
`messages` defines the messages.

Invariant: nothing here waits, reads a clock, draws an unseeded number or touches a disk.
Source: etcd-io/raft (its shape and its test scripts), Ongaro's thesis (the rules).

PURE, and so is every module of the package.
"""
