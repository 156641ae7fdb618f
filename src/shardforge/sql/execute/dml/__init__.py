"""Executes INSERT, UPDATE, DELETE and MERGE, and fires their triggers.

The compiler gets a statement's operator from `change.compile_change`. The operator passes rows to `modifiers`, which
applies triggers, generated columns, policies and constraints. `target` then locks and writes the rows. COPY and foreign
key actions use the same code.

Invariants:
- A row goes through these steps in the same order as in PostgreSQL.
- Rows are processed in batches, unless BEFORE ROW triggers must see the effect of earlier rows.
- A modified row, and each unique key that is added or removed, is locked before it is written. Only a row whose key is
  a generated row number needs no lock.
"""
