"""Finds the tenants of an application in the catalogs of a live ShardForge or PostgreSQL (docs/internals/advice.md).

    model       a database's tables, keys and statistics, as plain values
    catalog     reads the model through pg_catalog
    naming      what the name of a table or a column suggests
    references  which columns hold the values of a key
    ownership   chooses the tenant table, and says how the rows of each table belong to a tenant
    advice      decides which tables get a shard key, and at what price
    bottlenecks decides which shared tables are replicated, and which sequences get a cache
    script      prints both as SQL, for `shardforge advise`

    database = catalog.read_database(lambda query: connection.execute(query.encode()).fetchall())
    tenancy = ownership.tenancy_of(database)

Invariant: only `catalog` talks to a server, and it only reads. Everything else is a function of the model.
"""
