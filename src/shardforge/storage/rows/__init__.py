"""This package encodes rows as bytes, and decodes them again. It does no I/O.

`rowcodec` handles one row at a time, by schema version, and `valuecodec` its single values. `fields` reads and compares
columns where they lie, and `packing` lets the rows of a result keep stored rows. Bulk work handles many rows at once:
`rowblocks` and `rowcolumns` turn them into columns, `versions` picks the versions that a reader sees, and
`key_order` sorts their keys. `lexemes` searches a tsvector in its stored text.

Invariant: the code for many rows agrees with the code for one row, in bytes and in values.
"""
