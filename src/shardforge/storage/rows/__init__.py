"""Encodes rows as bytes and decodes them. This package does no I/O.

`rowcodec` handles one row at a time, by schema version, and `valuecodec` handles single values. `fields` reads and
compares columns without decoding the whole row, and `packing` lets result rows carry stored rows undecoded. `lexemes`
searches a tsvector in its stored form.

The vectorized modules handle many rows at once: `rowblocks` and `rowcolumns` convert them to columns, `versions`
selects the visible versions, and `key_order` sorts their keys.

Invariant: the vectorized code produces the same bytes and values as the single-row code.
"""
