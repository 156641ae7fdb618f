"""Makes a single-row INSERT evaluate its values and defaults in table column order, as PostgreSQL does.

    INSERT INTO node (root) VALUES (currval('node_id_seq'))   ->   ... (id, root) VALUES (nextval(...), currval(...))

Otherwise, defaults are computed after the source has produced a row. The rewrite applies only if the order is
observable.
"""

from __future__ import annotations

from dataclasses import replace

from shardforge.sql.bind import tree
from shardforge.sql.bind.effects import observable, sees
from shardforge.sql.plan.logical import ColumnIds


def in_column_order(insert: tree.Insert, ids: ColumnIds, *, of_merge: bool) -> tree.Insert:
    """Merge the defaults into the values, if a value has a side effect or can observe that of a default."""
    source = insert.source
    if isinstance(source, tree.Values) and len(source.rows) == 1:
        outputs = dict(zip(source.columns, source.rows[0], strict=True))
    elif isinstance(source, tree.Project) and of_merge:  # it computes the VALUES for each merged row
        outputs = dict(source.outputs)
    else:
        return insert
    values = tuple(outputs.values())
    if not observable(values) and not sees(values, observable(insert.defaults)):
        return insert
    columns = dict(zip(insert.targets, insert.source_columns, strict=False))
    for attnum, default in insert.defaults:
        if attnum not in columns:
            columns[attnum] = ids.take()
            outputs[columns[attnum]] = default
    targets = tuple(sorted(columns))
    order = (*(columns[attnum] for attnum in targets), *insert.source_columns[len(insert.targets) :])
    if isinstance(source, tree.Values):
        source = tree.Values(order, (tuple(outputs[column] for column in order),))
    else:
        source = tree.Project(source.input, tuple((column, outputs[column]) for column in order))
    return replace(insert, source=source, source_columns=order, targets=targets, defaults=())
