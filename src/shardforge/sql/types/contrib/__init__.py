"""The types of extensions: citext, cube, hstore, ltree, intarray's query_int and pgvector's vector.

They have fixed oids (`pgdata`), so they join the registry as PostgreSQL's own types do. Their names resolve only in a
database that has the extension. Their functions are in `functions.contrib`.
"""
