"""Binds SQL/JSON: constructors and IS JSON (`constructors`), query functions (`queries`) and JSON_TABLE (`table`).

`clauses` binds the FORMAT and RETURNING clauses that they share. `namesakes` handles calls of user-defined functions
that have the name of an SQL/JSON function, and `mutability` determines which expressions are immutable and so can be
indexed. The node types are in `bind/tree/sqljson.py`.

Source: PostgreSQL 18, section 9.16.
"""
