"""Implements the parts of DDL that read every row of a table: index builds, constraint validation and rewrites.

`by_rows` processes one row at a time in the node's own process. `by_workers` and `checks` delegate to worker processes
(`sql.bulk`), which work on whole columns, and `worker_evaluation` evaluates the expressions that workers cannot.
`rewrite` copies a table into new storage, `row_conversion` maps each old row to its new form, and `catchup` applies the
changes that commit during the copy, until `final_lock` has locked the table. `writer` writes the new keys. `proofs`
finds the cases in which no row needs to be read.

New keys are usually committed in separate batches, before the DDL statement's own transaction commits. Invariant: those
keys are covered by a cleanup marker, a catalog row that schedules them for deletion. The statement's commit deletes the
marker, so the keys are removed only if the statement fails.
"""
