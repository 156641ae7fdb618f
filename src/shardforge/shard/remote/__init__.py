"""The leading node reaches the shards that other nodes lead by message, with reads and numbered commands.

The leading node holds every lock and every pending commit of its leader term, also of shards that it does not lead,
and is the only one that commits. So of a remote shard it needs two things: a copy of the state that is new enough, and
a log that takes each command once.

    leading node                                       a node with a replica
    stream.py    numbers commands, sends them,   ->    service.py   has them ordered by the leader (`Run`)
                 again until it knows
    replica.py   asks for what it reads,         ->    service.py   answers from its replica, if that has applied
                 naming the entry it knows                          the entry
    asker.py     carries both, and ends calls to a leader that was replaced

*A leader term* begins in a shard with an entry (`Begin`): what older leader terms still send comes after it and is
refused, what they were told was done is before it. *A command* has a number: the shard's state keeps how far it has
come, so one that is sent again is not applied again, and what became of it is remembered (`command.Applied`). So no
election of such a shard, and no lost message, leaves the leading node in doubt.

*A read* names the last entry that the leading node was told of. Every commit of this leader term that it has answered
is in that entry or before it, those of older ones are before `Begin`, and nobody else commits: any replica that has
applied the entry has the whole truth, whether it leads or not, and no lease is asked. What is being committed at that
moment has a pending commit at the leading node, which is looked at before (rule R2). Source: the exactly-once sessions
of Ongaro's thesis, section 6.3.
"""
