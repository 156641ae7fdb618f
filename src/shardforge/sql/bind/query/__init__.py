"""Binds SELECT, VALUES, set operations and WITH to the nodes of `bind.tree.relations`.

`select.bind_query` is the entry point. It binds the clauses in PostgreSQL's order, so a statement with several errors
reports the same one first. FROM items are converted to relations last, so that they produce only the used columns.
"""
