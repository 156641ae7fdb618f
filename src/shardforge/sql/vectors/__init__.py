"""Maintains the `hnsw` and `ivfflat` indexes, in the memory of each process that uses them.

    indexes     the entry point: the vector indexes of one process, kept in sync with the catalog
    index       one index: the task that builds and maintains it, and the search
    definition  an index's catalog definition, and the extraction of a vector from a stored row
    changes     the keys of the rows that commits have changed
    entries     the row key of each vector
    graph       the vectors themselves, stored in Faiss
    files       persists the entries, so that a restart need not rebuild the graph

An index only proposes row keys. The executor reads those rows in its transaction and computes their distances itself
(`sql.execute.operators.nearest_vectors`), so no row or distance in a result comes from the index.

Invariants:
- Every row whose version in a transaction can differ from the indexed one is proposed.
- No query requires an index. While it is being built, or if it is lost, queries compute all distances.
"""
