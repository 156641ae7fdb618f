"""The catalog: the definitions of tables, indexes, views, types, routines and roles.

Each object has an immutable descriptor (`descriptors`), stored as a row of the meta shard. DDL writes new descriptors
in its own transaction, so they commit or roll back with the data. After the commit, the `store` of every process
installs a new `snapshot` (`sharing`).

A statement reads one snapshot from start to end. Two snapshots with different contents never share a version within a
process. Table locks (`tablelocks`) keep DDL apart from a table's users. `keyspace` maps
rows and index entries to keys.
"""
