"""Functions that advance or set sequences, or report their positions and definitions.

Source: PostgreSQL 15, src/backend/commands/sequence.c.
"""

from __future__ import annotations

from typing import Final

from shardforge.sql.catalog.relations import readable_positions
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.types import oids
from shardforge.sql.types.values import Record

_NULL_WITHOUT_RIGHTS_SINCE: Final = 18
"""From this PostgreSQL version on, pg_sequence_last_value returns NULL instead of an error if the role lacks the
privilege.
"""
_PARAMETER_TYPES: Final = (oids.INT8, oids.INT8, oids.INT8, oids.INT8, oids.BOOL, oids.INT8, oids.OID)


@implements("nextval_oid", context=True)
def nextval(context: EvalContext, oid: int, for_identity: bool = False) -> int:
    """Return the next value of a sequence.

    The binder passes `for_identity` for an identity column, which skips the privilege check. SQL cannot pass it.
    """
    return context.catalog.nextval(oid, for_identity)


@implements("setval_oid", "setval3_oid", context=True)
def setval(context: EvalContext, oid: int, value: int, called: bool = True) -> int:
    """Set the position of a sequence."""
    context.catalog.setval(oid, value, called)
    return value


@implements("currval_oid", context=True)
def currval(context: EvalContext, oid: int) -> int:
    """The value that this session most recently obtained from a sequence."""
    return context.catalog.currval(oid)


@implements("lastval", context=True)
def lastval(context: EvalContext) -> int:
    """`currval` of the sequence of the session's last `nextval`."""
    return context.catalog.lastval()


@implements("pg_sequence_last_value", context=True)
def last_value(context: EvalContext, oid: int) -> int | None:
    """The last value that any session obtained from a sequence, or NULL if none was obtained since its position was
    set.
    """
    refuses = context.catalog.snapshot.database.postgresql_version < _NULL_WITHOUT_RIGHTS_SINCE
    sequence = context.catalog.sequence(oid, "Ur" if refuses else "")
    position = readable_positions(context.session.virtual_context(), [sequence], "Ur").get(oid)
    return position.last if position is not None and position.called else None


@implements("pg_get_sequence_data", context=True)
def sequence_data(context: EvalContext, oid: int) -> Record:
    """The position of a sequence, or NULLs if the oid is not a sequence or the user may not read it."""
    sequence = context.catalog.snapshot.sequence_by_id(oid)
    position = readable_positions(context.session.virtual_context(), [sequence] if sequence else [], "r").get(oid)
    return Record((None, None) if position is None else (position.last, position.called), (oids.INT8, oids.BOOL))


@implements("pg_sequence_parameters", context=True)
def parameters(context: EvalContext, oid: int) -> Record:
    """The options of CREATE SEQUENCE."""
    found = context.catalog.sequence(oid, "Urw")
    values = (found.start, found.minimum, found.maximum, found.increment, found.cycle, found.cache, found.type_oid)
    return Record(values, _PARAMETER_TYPES)
