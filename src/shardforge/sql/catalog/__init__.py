"""The catalog: the definitions of tables, indexes, views, types, routines and roles.

Each object has an immutable descriptor (`descriptors`), stored as a row of the meta shard, which holds the cluster's
metadata. DDL writes new descriptors in the session's transaction, so they commit or roll back with the data. After the
commit, the `store` of every process installs a new `snapshot` (see `sharing`).

A statement uses one snapshot from start to end. Within a process, two snapshots with different contents never have the
same version. Table locks (`tablelocks`) keep DDL from running concurrently with conflicting uses of a table. `keyspace`
maps rows and index entries to keys.
"""
