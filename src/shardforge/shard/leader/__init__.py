"""Implements the shard leader, which holds the shard's row locks and pending commits and serves its calls.

A `Leader` is one *tenure*: a period in which one replica leads with one lock table. It starts with no in-memory state,
recovers the shard's intents, and asks every process for its locks. It ends with the Raft term, a split or a merge.
Every call names its tenure, so a delayed call is rejected by later tenures. The calls are defined in `shard/calls/`,
and each module's `HANDLERS` maps them to their handlers.

Tenures and their entry points:

    service          starts and ends the tenures of a node
    leader           holds one tenure's in-memory state, admits its calls, and proposes its commands
    recovery         recovers the intents and receipts of earlier tenures
    reclaim          asks every process for its locks (rule R6)
    inbox            receives calls from other nodes
    local            serves non-blocking operations of transactions in the same process, without a call
    request_rate     measures the shard's load; work_sample samples its distribution over keys

Reads:

    reads            reads keys and spans, waiting for pending commits (rule R2)
    stored           reads raw engine contents, for backups and estimates
    changes          reads the changes between two timestamps
    watches          records committed keys for change feeds

Locks:

    locking          acquires and releases row locks
    span_locks       holds the span locks of very large transactions

Commits:

    commits          prewrites and decides a commit (rules R1 and R5)
    allocation       allocates the timestamps for all commits of one group commit (rules R1 and R8)
    validation       validates a commit's reads and locks (rules R3 and R4)
    endings          ends a transaction and releases its locks
    resolution       turns a transaction's intents into versions, or removes them
    span_resolution  does the same for intents that are too many to list
    read_priority    gives reads priority over intent resolution
    fragments        replicates a large value in several log entries
    bulk_loads       accepts the intents and files of large transactions before COMMIT
    pauses           holds back such work before a split or a merge

Lone changes, which are single-row transactions that take one call:

    lone_changes     computes and commits them in batches
    lone_waits       queues them for locked rows
    receipts         keeps their results until the senders confirm them (rule R5)

Background work:

    orphans          cleans up after crashed processes and lost messages
    garbage          removes versions that no reader needs
    sweep            scans a shard's recently written ("dirty") spans for such versions
    dirt_watch       decides when dirty spans are clean again

Invariant: every call is safe to retry. The rules R1 to R12 that the code cites are in docs/ARCHITECTURE.md. The catalog
rules R7 and R9 are enforced in `sql/`, including for the lone changes and queries that a leader evaluates through
`SqlHooks`.
"""
