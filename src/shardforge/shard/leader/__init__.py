"""The leader of a shard holds its row locks and running commits, and does all work on its rows.

A `Leader` is one *tenure* of one replica. It begins with nothing in memory, finds the shard's intents (`recovery`), and
asks every process for its locks (`reclaim`). It ends with the Raft term, a split or a merge. Every call names the
tenure, so a late message dies with it.

    service     begins and ends tenures, and takes calls (`messages`), from other nodes through `inbox`
    leader      the state of a tenure: `locks`, `pending`, and a holder for each transaction
    reads       locking     commits     bulk_loads  the calls
    local       the door for this process's own transactions, where no call is needed
    orphans     what lost processes have left
    garbage     versions that nobody reads any more

Invariant: every call may be repeated. docs/ARCHITECTURE.md has the rules R1 to R8 that the code quotes.
"""
