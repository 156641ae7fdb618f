"""The protocols by which all processes share one catalog (rule R7).

Each DDL commit appends an entry to a log in the meta shard (`journal`), and every process installs the entries in
order. The committing process notifies the others (`publisher`). The log also serves to reconstruct the catalog at an
earlier timestamp (`past`).

A strong table lock is requested from every process (`strong_locks`), and each keeps a local record of it, called a note
(`remote_locks`). Sequence values come from the controller's memory (`reserves`, `sequence_service`). Hidden row numbers
come from a block that each process reserves (`row_numbers`).

Descriptors record which ICU library each index needs (`libraries`) and which function semantics apply (`semantics`), so
that all processes agree on both.

Invariant: a process installs a transaction's DDL before it drops the notes of that transaction's locks.
"""
