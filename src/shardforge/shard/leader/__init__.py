"""The leader of a shard holds its row locks and running commits, and does all work on its rows.

A `Leader` is one *tenure* of one replica. It begins with nothing in memory, finds the shard's intents, and asks every
process for its locks. It ends with the Raft term, a split or a merge. Every call names the tenure, so a late message
dies with it. `shard/calls/` has the calls. A module's `HANDLERS` pairs them with the functions that answer them.

A tenure, and the ways to it:

    service          begins and ends the tenures of a node
    leader           holds the memory of one tenure, admits its calls, and proposes its commands
    recovery         finds the intents and receipts of earlier tenures
    reclaim          asks every process for its locks (rule R6)
    inbox            takes the calls of other nodes
    local            lets transactions of the same process take short steps without a call
    request_rate     measures the shard's load; work_sample shows where it lies

Reads:

    reads            reads keys and spans, and waits for pending commits (rule R2)
    stored           reads the engine as it is, for backups and estimates
    changes          reads what has changed between two timestamps
    watches          notes the committed keys for change feeds

Locks:

    locking          locks rows, and gives them back
    span_locks       keeps the locks of very large transactions as spans

Commits:

    commits          prewrites a commit, and decides it (rules R1 and R5)
    allocation       gets the timestamps for all commits of a turn (rules R1 and R8)
    validation       checks a commit's reads and locks (rules R3 and R4)
    endings          ends a transaction, and frees its locks
    resolution       turns its intents into versions, or removes them
    span_resolution  does the same for intents that are too many to list
    read_priority    lets reads go before the steps of both
    fragments        sends a large value through the log in parts
    bulk_loads       takes the intents and files of large transactions before COMMIT
    pauses           holds such work back for a split or a merge

Lone changes, which are whole transactions in one call:

    lone_changes     computes and commits them in batches
    lone_waits       lets one wait for a locked row
    receipts         remembers their answers until the senders have them (rule R5)

Work in the background:

    orphans          cleans up after lost processes and lost messages
    garbage          removes the versions that no reader needs
    sweep            searches a shard's dirty spans for such versions
    dirt_watch       decides when dirty spans are clean again

Invariant: every call may be repeated. docs/ARCHITECTURE.md has the rules R1 to R9 that the code quotes. The catalog's
rules R7 and R9 are kept in `sql/`, also for the lone changes and queries that a leader has SQL compute (`SqlHooks`).
"""
