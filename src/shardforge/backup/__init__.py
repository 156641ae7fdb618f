"""This package backs up and restores a running cluster (docs/guides/backup.md). Decision 34 has the reasons.

    place     a folder or an object store, and all reading and writing of it
    folder    the files of a place that is a folder
    store_errors  the errors of folders and object stores, by each provider's codes
    threads   the threads that wait for a place
    layout    the names of our objects there, which alone may be deleted
    documents the small ones among them
    header    what opens a place, and its copies
    keys      the keys in a key file
    archive   the chain of backups in a place, and their files
    listing   what a process remembers of the folders of a place
    blocks    pairs of the store as bytes: compressed, with a checksum, encrypted if asked
    ownership the cluster that may write to a place
    creation  makes one backup
    decisions chooses its steps
    started   its record while it is unfinished
    holds     what the cluster keeps for it, and for the next one
    schedule  makes them at intervals, in the controller or in `backup run`
    merging   merges runs of small backups at the place
    levels    decides which backups are merged, and which one a new backup continues
    state     combines several backups into the state at one moment
    cutting   cuts the blocks of such a state into pages
    recovery  restores such a state into a cluster
    checking  reads a stored backup back
    upkeep    verification and retention
    transfer  rows that are longer than a message
    gauge     progress, for progress bars
    patience  calls that outlive the loss of a node

These modules run in the process that makes the backup, node or not. `Cluster` is the interface through which they
call a node. `local` implements it there, and `plan` decides there what is restored, and under which name.

    by_workers    has bulk workers read the files of a backup, and write those of a restore
    whole         makes an empty cluster the same as that of a backup
    table_copy    what comes with a single table, and which of its links are cut
    surroundings  the living objects that restored tables can use, and the others that are restored for them
    missing_roles the roles that are created for restored objects
    names         looks up and gives out names in the living database
    borrowing     holds the living objects that restored ones use, until these are committed
"""
