"""Runs a cluster inside a test's process, to test applications and their behaviour under faults.

`with cluster(nodes=3) as made:` starts the nodes, and any PostgreSQL driver can connect to `made.dsn`. The test can
kill, restart and partition nodes. The pytest plugin `shardforge.testing.plugin` provides a cluster and a database as
fixtures.

Invariants:
- The nodes run on their own thread, so a test can use blocking drivers.
- The nodes keep their data in memory and listen on loopback.
- The cluster is private: a client needs the cluster's secret or a role's own password, and no other node can join.
- A killed node loses the data that was not yet durable, as in a crash, and recovers the rest when it restarts.
"""

from shardforge.testing.cluster import Cluster, cluster

__all__ = ["Cluster", "cluster"]
