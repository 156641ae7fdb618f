"""This package simulates a whole cluster in one process and in virtual time, to find bugs that only faults expose.

`shardforge sim` and the tests call `run.simulate` with a seed. It runs the real node code on simulated clocks, disks
and networks, while `faults` injects failures and the clients of the `workloads` record their results. It then heals all
faults and checks the history. `traffic.measure` instead counts the messages of a large cluster. `search` runs many
seeds, each of which chooses its own limits and `options`.

Invariants:
- The same program, seed and options give the same run. Nothing may depend on real time or on unseeded randomness.
- A run fails if the history is invalid, a node logs an internal error, the cluster does not recover, or replicas
  differ. It also fails if any transaction state (locks, uncommitted writes, commit records) is left behind, or if READ
  COMMITTED gets 40001 although no process has lost its locks.
"""

CALLS_MAY_YIELD = True  # this package acts as the clients, so its callees can be preempted
