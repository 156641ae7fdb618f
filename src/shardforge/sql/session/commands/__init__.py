"""This package runs the statements that have no plan of their own: SET, PREPARE, EXPLAIN, CALL, DDL and others.

The session calls `dispatch.run`, which finds the function for a parse node in one table. A statement that is in no
table goes to `sql.ddl`, with a `SessionDdl` (`ddl_context.py`). To add a command, add its function to that table.

Invariant: a command runs other statements only through its session, so they get the same locks and checks of rights.
"""
