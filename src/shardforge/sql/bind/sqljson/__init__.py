"""Binds SQL/JSON: constructors and IS JSON (`constructors`), query functions (`queries`) and JSON_TABLE (`table`).

`clauses` binds the FORMAT and RETURNING clauses that they share. `namesakes` lets a user-defined function keep one of
these names, and `mutability` determines what can be indexed. The node types are in `bind/tree/sqljson.py`.

Source: PostgreSQL 18, section 9.16.
"""
