"""Implements remote procedure calls between nodes, and between the processes that run on them.

The *roster* is the controller's list of live processes. A process gets a new *incarnation* number each time it joins
the roster. A `Method` declares a call's name and types. There are two ways to address the callee:

    calls      a node, regardless of which process runs there, or the controller
    processes  one incarnation of a process, or all processes on the roster

The other modules build on these two:

    links      ordered, exactly-once messages to a process
    questions  scatter-gather queries that every process handles with the same function
    peers      the set of other processes, which drops a dead one only after catching up on its commits
    retry      retries with exponential backoff

Calls to a shard's leader are addressed to one period of its leadership (a tenure), and are in `shard/client/client.py`.

Invariant: a call that got no response may have been executed, or may still be executed later. Every handler must
therefore tolerate delayed duplicates.
"""
