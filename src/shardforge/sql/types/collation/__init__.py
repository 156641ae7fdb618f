"""This package decides the order of texts. An *order* is a name for which it gives sort keys.

    orders    the names of orders, and the key of a text in each
    values    the keys of values that hold texts: arrays, rows and documents
    columns   the keys of a whole Arrow column
    weights   the order of the GNU C library, from a table that `scripts/tables` has written
    icu       the libraries ICU: the pinned one, and those of the system

Invariant: in a deterministic order, two texts have the same key only if they have the same bytes.
"""
