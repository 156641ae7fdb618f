"""Backs up and restores a running cluster. See docs/guides/backup.md, and decision 34 for the reasons.

Backups are stored at a *destination*, which is a folder or an object store. A backup holds MVCC row versions. An
incremental backup builds on a base backup, and a *chain* is a full backup with the incremental ones that follow it. A
*series* is the sequence of backups that the schedule or `backup run` makes at intervals.

    destination   reads and writes a destination
    folder        file operations for a destination that is a folder
    store_errors  translates the errors of folders and of each provider's object store
    threads       the threads that do blocking I/O on a destination
    layout        the names of our objects; no other object may be deleted
    documents     encodes the small JSON objects
    header        the header that is needed to open a destination, and its copies
    keys          parses key files
    archive       the chains of backups at a destination, and their files
    listing       caches the listing of a destination
    blocks        the file format: compressed, checksummed, optionally encrypted blocks
    ownership     records which cluster may write to a destination
    creation      makes one backup
    decisions     chooses the steps of a backup
    started       the record of an unfinished backup
    holds         the protected timestamps for a backup and for the next one
    schedule      makes backups at intervals, in the controller or in `backup run`
    merging       merges runs of small backups at the destination
    levels        decides which backups to merge, and chooses the base of a new one
    state         combines several backups into the state at one timestamp
    cutting       cuts the blocks of such a state into pages
    recovery      restores such a state into a cluster
    checking      reads a stored backup back to check it
    upkeep        verification and retention
    transfer      splits rows that are larger than a message
    gauge         estimates progress for progress bars
    retries       retries calls when a node is lost

The modules above run in the process that makes the backup, which need not be a node. They call a node through the
`Cluster` interface. On the node, `local` implements that interface, and `plan` decides what is restored under which
name. They use these modules:

    by_workers    uses bulk workers to read files for a backup and write files for a restore
    whole         restores a whole cluster into an empty one
    table_copy    decides what is restored with a single table, and which links are cut
    dependencies  maps the dependencies of restored tables to existing objects, or restores them
    missing_roles creates the roles that restored objects need
    names         looks up and assigns names in the target database
    borrowing     locks the existing objects that restored ones use, until the restore commits
"""
