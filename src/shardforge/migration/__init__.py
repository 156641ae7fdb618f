"""`shardforge migrate`: moves a live PostgreSQL database in by a subscription, and opens the way back.

    trial           --check
    move            the definitions, the first copy, and the comparison while writes go on
    switch          --finish
    way_back        --reverse and --back
    rehearsal       --rehearse

    servers         connections to both sides that outlast a restart
    sides           the two databases, and what is done alike in both directions
    tables          their tables and keys; `selection` leaves some out, and `rows` reads and replaces their rows
    findings        how the user is told what would not work; `obstacles` asks the source for that
    schema          the objects that pg_dump describes, with `roles` and the `database` itself
    drift           the later changes of those objects that only one side has
    large_objects   their copy and comparison, in both directions
    progress        waiting for the subscription
    comparison      proves both sides equal, by `source_changes` and the `workspace` in the cluster

It is a client of both servers, and keeps its state in them: each step asks them what is done already.
"""
