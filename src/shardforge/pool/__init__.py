"""Connection pools that connect to the process that leads a tenant's shard. See docs/guides/pooling.md.

    psycopg      subclasses of psycopg_pool's pools
    sqlalchemy   subclasses of SQLAlchemy's pools
    django       a database backend that uses the psycopg pool

Each is one pool of its library, which bounds the connections, queues the requests and resets what they return. They
change only which idle connection a request gets, and where a new connection goes. They share all of that logic:

    tenants      the current tenant, and its text
    tenant_map   the cached leader of each tenant
    routing      the decisions, and which addresses have failed
    checkout     the steps of a checkout and of a new connection
    queries      the pool's own queries, which have a timeout

Invariants: routing never fails a checkout that the library's pool would have served. A connection to an address that
the cluster has named is used only once it has proved to be in the cluster of the connection string, and logs in by
SCRAM (`config/libpq.py`). This package imports no server code.
"""

from shardforge.pool.tenants import use_tenant

__all__ = ["use_tenant"]
