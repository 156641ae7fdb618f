"""Extension types: citext, cube, hstore, ltree, intarray's query_int and pgvector's vector.

They have fixed oids (`pgdata`), so they are registered just like PostgreSQL's built-in types. Their names resolve only
in a database in which the extension is installed. Their functions are in `functions.contrib`.
"""
