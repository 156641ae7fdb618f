"""Binds SELECT, VALUES, set operations and WITH to the nodes of `bind.tree.relations`.

`select.bind_query` is the entry point. It binds the clauses in PostgreSQL's order, so a statement with several errors
reports the same one first. A FROM item becomes a relation only after that, and produces only the columns that are used.
"""
