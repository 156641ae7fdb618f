"""This package runs INSERT, UPDATE, DELETE and MERGE, and fires their triggers.

The compiler gets a statement's operator from `change.compile_change`. The operator passes rows to `modifiers`, which
takes them through triggers, generated columns, policies and constraints; `target` locks and writes them. COPY and the
actions of foreign keys use the same code.

Invariants:
- A row goes through these steps in PostgreSQL's order.
- Rows are processed in batches, unless BEFORE ROW triggers must see the effect of earlier rows.
- A changed row, and each unique key that appears or disappears, is locked before it is written. Only a row whose key
  is a generated row number needs no lock.
"""
