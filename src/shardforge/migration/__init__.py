"""Implements `shardforge migrate`, which migrates a live PostgreSQL database by logical replication.

    trial           --check
    move            copies the schema and the rows, and compares both sides while the source accepts writes
    switch          --finish, the cutover
    way_back        --reverse and --back, the rollback
    rehearsal       --rehearse

    servers         connections to both sides that survive a server restart
    sides           the pair of databases, and the operations shared by cutover and rollback
    tables          their tables and keys; `selection` excludes some, and `rows` hashes and copies their rows
    findings        reports problems to the user; `obstacles` checks both servers for them
    schema          recreates the objects that pg_dump describes, along with `roles` and the `database` itself
    layout          --shard-by, which gives the empty tables their shard keys
    drift           detects later changes to those objects that were made on only one side
    large_objects   copies and compares large objects, in either direction
    progress        waits for the subscription
    comparison      verifies that both sides are equal, using `source_changes` and the `workspace` on the cluster

The command is a client of both servers and stores its state in them. Each step queries them to find out what is already
done.

In identifiers, "move" means the migration, "there" the PostgreSQL source, and "here" the ShardForge cluster.
"""
