"""Foreign keys, from both sides, at the end of the statement or of the transaction.

A row that refers takes a KEY SHARE lock on the row it refers to, which conflicts with that row's deletion and with a
change of its key: the check holds until commit. The other side looks for referring rows in a view taken after it holds
its own locks, so that none that committed meanwhile is missed; under REPEATABLE READ it also looks at what is newest,
and a row that the snapshot does not show is a serialization failure.
Source: PostgreSQL 15, src/backend/utils/adt/ri_triggers.c.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, MutableMapping, Sequence
from contextlib import aclosing
from typing import TYPE_CHECKING, Any, NamedTuple

from shardforge.chunks import Pile
from shardforge.errors import QueryError
from shardforge.hashtables import distinct, key_set, roomy, table_for
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.execute.constraints import shown_key
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.execute.key_types import KeyTypes
from shardforge.sql.execute.referenced_keys import ReferencedKeys
from shardforge.sql.execute.rowwriter import RowWriter, picker, with_text_keys
from shardforge.sql.execute.scans import successive_spans
from shardforge.sql.plan.nodes import Referenced, Referencing, TableChange
from shardforge.turns import each, parts
from shardforge.txn.coordinator import Isolation, LockStrength, WaitPolicy

if TYPE_CHECKING:
    from shardforge.sql.execute.target import Changed, Target

Values = tuple[Any, ...]
Wanted = MutableMapping[Values, list[bytes]]
"""The keys of the rows that refer to some values."""


class Lost(NamedTuple):
    """A key that others may refer to and that is gone, and the one in its place after an update."""

    values: Values
    replacement: Values | None


class ForeignKeys:
    """Every foreign key from and to a changed table."""

    def __init__(self, change: TableChange, writer: RowWriter) -> None:
        self._change = change
        self._references = [_Reference(change, referenced, writer) for referenced in change.references]
        self._writer = writer
        self._incoming: list[_Incoming] | None = None
        self.any = bool(change.references or change.referencing)

    @property
    def incoming(self) -> list[_Incoming]:
        """Keys of other tables to this one; compiled late, because tables may refer to each other."""
        if self._incoming is None:
            self._incoming = [
                _Incoming(self._change, referencing, self._writer) for referencing in self._change.referencing
            ]
        return self._incoming

    def inserted(self, rows: Iterable[tuple[bytes, Row]], run: Run) -> None:
        """New rows: what they refer to must be there in the end."""
        if not self._references:
            return
        found = list(rows)
        for reference in self._references:
            reference.expect(found, run)

    def updated(self, changes: Sequence[Changed], attnums: frozenset[int], run: Run) -> None:
        """Changed rows, on both sides."""
        for reference in self._references:
            reference.expect_changed(changes, attnums, run)
        for incoming in self.incoming:
            if not attnums.isdisjoint(incoming.columns):
                incoming.lose(changes, run)

    def deleted(self, changes: Sequence[Changed], run: Run) -> None:
        """Rows that are gone."""
        for incoming in self.incoming:
            incoming.lose(changes, run)


# ---------------------------------------------------------------- rows that refer


class _Reference:
    """One foreign key of the changed table."""

    def __init__(self, change: TableChange, referenced: Referenced, writer: RowWriter) -> None:
        self.key = referenced.key
        self.columns = frozenset(self.key.columns)
        self._change = change
        self._writer = writer
        self._pick = picker([writer.position[attnum] for attnum in self.key.columns])
        self._target = referenced.target
        self._keys = ReferencedKeys(referenced)
        self._to_target = KeyTypes(change.table, self.key, referenced.target).to_target

    def expect_changed(self, changes: Sequence[Changed], attnums: frozenset[int], run: Run) -> None:
        """As `expect`, of rows that now refer to something else.

        A deferred check finds a row by its key, so it is due again under the key that an update gives the row.
        """
        touched, deferred = not attnums.isdisjoint(self.columns), run.exec.deferral.deferred(self.key)
        if not touched and not deferred:
            return
        rows: list[tuple[bytes, Row]] = Pile()
        for change in each(changes):
            assert change.old is not None, "an update has both rows"
            assert change.new is not None, "an update has both rows"
            differs = touched and self._pick(change.old) != self._pick(change.new)
            if differs or deferred:
                key = self._writer.row_key(change.new)
                if differs or key != change.key:
                    rows.append((key, change.new))
        self.expect(rows, run)

    def expect(self, rows: Sequence[tuple[bytes, Row]], run: Run) -> None:
        """Check, when the statement (or transaction) ends, that these rows refer to something."""
        wanted: Wanted = table_for(len(rows))
        for key, row in each(rows):
            values = tuple(self._pick(row))
            if None in values:
                if self.key.match_full and any(value is not None for value in values):
                    raise self._violation("MATCH FULL does not allow mixing of null and nonnull key values.")
                continue
            wanted.setdefault(values, []).append(key)
        if not wanted:
            return
        deferral = run.exec.deferral
        if deferral.deferred(self.key):
            deferral.defer(self.key, lambda later: self._check_late(wanted, later))
            return
        memory: Wanted | None = run.memo.get(self)
        if memory is not None:
            memory.update(each(wanted.items()))
            run.memo[self] = roomy(memory)
            return
        run.memo[self] = wanted

        async def check(later: Run) -> None:
            due = later.memo.pop(self)
            await self._check(Pile(each(due)), later)

        run.after.append(check)

    async def _check_late(self, wanted: Wanted, run: Run) -> None:
        """At commit: rows that have gone or changed since no longer matter."""
        still: list[Values] = Pile()
        for values, keys in each(wanted.items()):
            for some in parts(keys):
                stored = [data for data in await run.transaction.get_many(some) if data is not None]
                if any(tuple(self._pick(self._writer.decode(data))) == values for data in stored):
                    still.append(values)
                    break
        await self._check(still, run)

    async def _check(self, wanted: list[Values], run: Run) -> None:
        keys: list[bytes] = Pile()
        for values in each(wanted):
            key = self._keys.of(self._to_target(values))
            if key is None:
                raise self._missing(values, run)
            keys.append(key)
        transaction = run.transaction
        if not self._keys.primary:
            held = await transaction.lock(keys, LockStrength.KEY_SHARE, WaitPolicy.BLOCK)
            keys = Pile()
            for values, lock in zip(each(wanted), held, strict=True):
                if lock.value is None:
                    raise self._missing(values, run)
                keys.append(lock.value)
        held = await transaction.lock(keys, LockStrength.KEY_SHARE, WaitPolicy.BLOCK)
        for values, lock in zip(each(wanted), held, strict=True):
            if lock.value is None:
                raise self._missing(values, run)

    def _missing(self, values: Values, run: Run) -> QueryError:
        shown = shown_key(self._change.table, self.key.columns, values, run.eval.settings)
        return self._violation(f'Key {shown} is not present in table "{self._target.name}".')

    def _violation(self, detail: str) -> QueryError:
        table = self._change.table
        return QueryError(
            f'insert or update on table "{table.name}" violates foreign key constraint "{self.key.name}"',
            "23503",
            detail=detail,
            schema=self._change.schema,
            table=table.name,
            constraint=self.key.name,
        )


# ---------------------------------------------------------------- rows that are referred to


class _Incoming:
    """One foreign key of another table to the changed one."""

    def __init__(self, change: TableChange, referencing: Referencing, writer: RowWriter) -> None:
        from shardforge.sql.execute.target import Target  # tables and their keys know each other

        self.key = referencing.key
        self.columns = frozenset(self.key.target_columns)
        self._change = change
        self._pick = picker([writer.position[attnum] for attnum in self.key.target_columns])
        self._referenced = ReferencedKeys(referencing.referenced)
        self.child: Target = Target(referencing.change)
        child = self.child.writer
        self._child_pick = picker([child.position[attnum] for attnum in self.key.columns])
        self._types = KeyTypes(referencing.source, self.key, change.table)
        self._identity = self._types.identity
        index = referencing.index
        self._index = index if index is not None and self._types.searches(index) else None
        defaults = referencing.change.defaults
        self._defaults = [
            compile_expression(defaults[attnum], {}) if attnum in defaults else None for attnum in self.key.columns
        ]

    def _lost(self, change: Changed) -> Lost | None:
        """The key that a change takes away."""
        assert change.old is not None, "the row was there"
        values = tuple(self._pick(change.old))
        if None in values:
            return None
        if change.new is None:
            return Lost(values, None)
        replacement = tuple(self._pick(change.new))
        return None if replacement == values else Lost(values, replacement)

    def lose(self, changes: Sequence[Changed], run: Run) -> None:
        """Do what the key says about rows that refer to lost keys, when the statement has made its changes."""
        keys = Pile(filter(None, map(self._lost, each(changes))))
        if not keys:
            return

        async def follow(later: Run) -> None:
            await self._follow(keys, later)

        run.after.append(follow)

    async def _follow(self, lost: list[Lost], run: Run) -> None:
        updates = Pile(item for item in each(lost) if item.replacement is not None)
        deletes = Pile(item for item in each(lost) if item.replacement is None)
        for items, action in ((deletes, self.key.on_delete), (updates, self.key.on_update)):
            if not items:
                continue
            deferral = run.exec.deferral
            if action == "a" and deferral.deferred(self.key):
                deferral.defer(self.key, lambda later, items=items: self._refuse(items, later))  # type: ignore[misc]
            elif action == "a":
                run.after.append(lambda later, items=items: self._refuse(items, later))  # type: ignore[misc]
            elif action == "r":
                await self._refuse(items, run)
            else:
                await self._act(items, action, run)

    async def _refuse(self, lost: list[Lost], run: Run) -> None:
        """No row may refer to a key that is gone, unless another row has taken it over."""
        referring = await self._referring(lost, run, LockStrength.KEY_SHARE)
        if not referring:
            return
        referred = key_set(identity for identity, _ in referring)
        for item in each(lost):
            if self._identity(item.values) in referred:
                if self.key.on_delete != "r" and await self._present(item.values, run):
                    continue
                raise self._still_referenced(item.values, run)

    async def _present(self, values: Values, run: Run) -> bool:
        """Whether the table that is referred to has a row with this key again."""
        key = self._referenced.of(values)
        if key is None:
            return False
        [held] = await run.transaction.lock([key], LockStrength.KEY_SHARE, WaitPolicy.BLOCK)
        return held.value is not None

    async def _act(self, lost: list[Lost], action: str, run: Run) -> None:
        from shardforge.sql.execute.target import Changed

        referring = await self._referring(lost, run, LockStrength.UPDATE)
        if not referring:
            return
        child = self.child
        if action == "c" and lost[0].replacement is None:
            gone = Pile(Changed(key, row, None) for _, (key, row) in each(referring))
            await child.delete(await child.before_delete(gone, run), run)
            return
        set_columns = (
            self.key.columns if lost[0].replacement is not None else self.key.delete_columns or self.key.columns
        )
        places = [(number, child.writer.position[a]) for number, a in enumerate(self.key.columns) if a in set_columns]
        replacements = table_for(len(lost))
        for item in each(lost):
            replacement = None if item.replacement is None else self._types.assigned(item.replacement)
            replacements[self._identity(item.values)] = replacement
        generated = {attnum for attnum, _ in child.change.generated}
        assigned = frozenset(self.key.columns) | generated
        changes: list[Changed] = Pile()
        for identity, (key, row) in each(referring):
            values = list(row)
            new_values: Sequence[Any] | None = replacements[identity] if action == "c" else None
            for number, place in places:
                if action == "c":
                    assert new_values is not None, "an updated key has new values"
                    values[place] = new_values[number]
                else:
                    default = self._defaults[number] if action == "d" else None
                    values[place] = None if default is None else default((), run)
            new = await child.before_update(row, tuple(values), run, assigned)
            if new is not None:
                changes.append(Changed(key, row, new))
        await child.update(changes, child.changed_columns(assigned), run, assigned)
        if action == "d":  # the default may be the very key that is gone
            run.after.append(lambda later: self._refuse(lost, later))

    # ---- finding rows ----------------------------------------------------------------------------

    async def _referring(
        self, lost: list[Lost], run: Run, strength: LockStrength
    ) -> list[tuple[Any, tuple[bytes, Row]]]:
        """(identity of the key, (row key, row)) of every row that refers to a lost key, locked."""
        wanted = key_set(self._identity(item.values) for item in lost)
        transaction = run.transaction
        while True:
            keys = await self._candidates(lost, wanted, run)
            if transaction.isolation is not Isolation.READ_COMMITTED:
                keys += each(await self._newest(lost, wanted, run))
                keys = distinct(keys)
            held = await transaction.lock(keys, strength, WaitPolicy.BLOCK)
            if not any(lock.changed for lock in each(held)):
                break
            transaction.begin_statement()
        found: list[tuple[Any, tuple[bytes, Row]]] = Pile()
        for lock in each(held):
            if lock.value is None:
                continue
            row = self.child.writer.decode(lock.value)
            identity = self._referred(row)
            if identity in wanted:
                found.append((identity, (lock.key, row)))
        return found

    def _referred(self, row: Row) -> Values:
        """The identity of the key that a referring row has."""
        return self._identity(self._types.to_target(self._child_pick(row)))

    async def _newest(self, lost: list[Lost], wanted: Container[Any], run: Run) -> list[bytes]:
        """Referring rows in the newest state, whatever the transaction's snapshot shows."""
        reader = run.exec.coordinator.begin(Isolation.READ_COMMITTED, read_only=True)
        own = run.transaction
        try:
            run.transaction = reader
            return await self._candidates(lost, wanted, run)
        finally:
            run.transaction = own
            await reader.rollback()

    async def _candidates(self, lost: list[Lost], wanted: Container[Any], run: Run) -> list[bytes]:
        """Keys of rows that refer to a lost key, by the index on the referring columns or by reading all."""
        child = self.child.writer
        if self._index is None:
            keys: list[bytes] = Pile()
            owns = child.primary.owner()
            spans = child.primary.whole()
            async with aclosing(successive_spans(run, spans, reverse=False, goal=None)) as chunks:
                async for chunk in chunks:
                    for key, value in each(chunk):
                        if owns is not None and not owns(key):
                            continue
                        if self._referred(child.decode(value)) in wanted:
                            keys.append(key)
            return keys
        space = IndexSpace(self.child.table, self._index)
        order = {attnum: place for place, attnum in enumerate(self.key.columns)}
        columns = self._index.columns[: len(self.key.columns)]
        leading = [order[part.column_id] for part in columns]
        kept, types = [part.sort_keys for part in columns], [part.type_oid for part in columns]
        is_loose = any(kept)
        found: list[bytes] = Pile()
        for item in each(lost):
            sought = self._types.sought(item.values)
            if sought is None:
                continue
            values = [sought[place] for place in leading]
            if is_loose:
                values = with_text_keys(values, kept, types)
            shard = [sought[order[attnum]] for attnum in space.shard_key] or None
            spans = space.spans(values, shard=shard)
            async with aclosing(successive_spans(run, spans, reverse=False, goal=None)) as chunks:
                async for chunk in chunks:
                    found += [key if self._index.primary else value for key, value in chunk]
        return found

    def _still_referenced(self, values: Values, run: Run) -> QueryError:
        parent, child = self._change.table, self.child
        shown = shown_key(parent, self.key.target_columns, values, run.eval.settings)
        return QueryError(
            f'update or delete on table "{parent.name}" violates foreign key constraint "{self.key.name}"'
            f' on table "{child.table.name}"',
            "23503",
            detail=f'Key {shown} is still referenced from table "{child.table.name}".',
            schema=child.change.schema,
            table=child.table.name,
            constraint=self.key.name,
        )
