"""This package runs a cluster inside a test's process, for tests of applications and of the faults that they survive.

`with cluster(nodes=3) as made:` starts the nodes, and any PostgreSQL driver connects to `made.dsn`. The test may kill,
restart and partition nodes. The pytest plugin `shardforge.testing.plugin` offers a cluster and a database as fixtures.

Invariants:
- The nodes run on a thread of their own, so a test may use blocking drivers.
- The nodes keep their data in memory and listen on loopback.
- They are private: a client needs the cluster's secret or a role's own password, and no other node joins.
- A killed node loses the data that it had not made durable, as in a crash, and finds the rest when it restarts.
"""

from shardforge.testing.cluster import Cluster, cluster

__all__ = ["Cluster", "cluster"]
