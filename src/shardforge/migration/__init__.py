"""`shardforge migrate`: moves a live PostgreSQL database in by a subscription, and opens the way back.

    servers     connections to both sides that outlast a restart
    tables      the source's tables, their digests, and copying one again
    schema      roles, settings and the objects that pg_dump describes
    findings    what would not work here
    move        the steps of a move

It is a client of both servers, and keeps no state of its own: each step asks them what is done already.
"""
