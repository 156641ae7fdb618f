"""Allocates timestamps and maintains the roster of live processes.

Both are done by the *controller*, which is the leader of the meta shard.

    authority         the controller's side
    timestamps        the controller's allocation logic
    client            the interface through which every process calls the controller
    timekeeper        compares the nodes' clocks and sets the cluster time
    clocks            the rules of that comparison
    cluster_time      the time that the controller derives timestamps from
    corrected_clock   a node's clock, which reports the cluster time whenever the machine's clock is wrong

Invariant: a process that has received a timestamp has a roster that is at least as new as that timestamp (rule R8).
"""
