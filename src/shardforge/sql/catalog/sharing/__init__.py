"""The protocols by which all server processes of the cluster share one catalog (rule R7).

Each process caches the catalog in memory. Each DDL commit appends an entry to a log in the meta shard (`journal`), and
every process installs the entries in order. The committing process notifies the others (`publisher`). The log also
serves to reconstruct the catalog at an earlier timestamp (`past`).

A strong table lock, such as DDL takes, is requested from every process (`strong_locks`), and each keeps a local record
of it, called a note (`remote_locks`). Sequence values come from the memory of the controller, the process that runs
cluster-wide jobs (`reserves`), and may be cached in each process (`sequence_service`). The hidden row numbers of tables
without a primary key come from a block that each process reserves (`row_numbers`). Table locks also keep the caches of
replicated tables current (`replicated`).

Descriptors record which ICU library each index needs (`libraries`) and which release's function behavior applies
(`semantics`), so that all processes agree on both.

Invariant: a process installs a transaction's DDL before it drops the notes of that transaction's locks.
"""
