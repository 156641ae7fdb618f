"""This package simulates a whole cluster in one process and in virtual time, to find bugs that need faults to show.

`shardforge sim` and the tests call `run.simulate` with a seed. It runs the real code of the nodes over simulated
clocks, disks and networks, while `faults` disturbs them and the clients of one of the `workloads` record their results.
Then it ends all faults and checks the history. `traffic.measure` counts the messages of a large cluster instead.
`search` runs many seeds, each of which chooses its own limits and `options`.

Invariants:
- The same program, seed and options give the same run. Nothing may depend on real time or on unseeded randomness.
- A run fails if the history is wrong, a node logs an internal error, the cluster does not recover, or replicas differ.
  It also fails if a lock, pending commit, intent or record is left, or if READ COMMITTED gets 40001
without a missed reclaim.
"""

CALLS_MAY_YIELD = True  # the alarm may stop what it calls: it stands in for clients
