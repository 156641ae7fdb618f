"""This package keeps the `hnsw` and `ivfflat` indexes, in the memory of each process that uses them.

    indexes     the entry point: the vector indexes of one process, which follow the catalog
    index       one index: the task that builds it and keeps it up, and the search
    definition  what the catalog says of an index, and how a stored row gives its vector
    changes     the keys of rows that commits have changed
    entries     the row key of each vector
    graph       the vectors themselves, in Faiss
    files       entries on disk, so that a restart need not build the graph again

An index only proposes row keys. The executor reads those rows in its transaction and computes their distances itself
(`sql.execute.nearest_vectors`), so no row and no distance comes from here.

Invariants: every row that a transaction may see otherwise than the index has it is proposed. Nothing depends on an
index: while it is built, or if it is lost, queries compute all distances.
"""
