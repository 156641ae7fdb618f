"""Defines `Ddl`, which tracks the locks, catalog changes and names of one DDL statement.

`dispatch` passes a `Ddl` to each handler. Only `Ddl.apply` writes descriptors (the stored definitions of objects). It
writes the rows for an object and its names into the session's transaction, then gives the session a private catalog
snapshot that includes the change, so that the next step sees it.

Invariant: no two transactions change the same object concurrently. A relation is locked before its descriptor is read
for update, usually in the same mode as in PostgreSQL. Other objects are locked only just before they are changed, and
`OutdatedError` is raised if they have changed since they were read.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final, get_args

from msgspec.structs import replace

from shardforge.encoding.storedtypes import ROW_OIDS
from shardforge.errors import QueryError, TransactionError, unsupported
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import (
    SUPERUSER,
    CompositeType,
    Database,
    Role,
    Routine,
    Schema,
    Sequence,
    Table,
    UserType,
    View,
)
from shardforge.sql.catalog.extensions import Extension
from shardforge.sql.catalog.kinds import BY_STRUCT, CLASS, KIND_OF, Change, Descriptor, StoredRelation
from shardforge.sql.catalog.named_objects import NamedObject
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.stored_rows import names_of
from shardforge.sql.catalog.tablelocks import TableLockMode, modes_of
from shardforge.sql.ddl.host import DdlContext
from shardforge.sql.ddl.object_locks import (
    blocks_index_builds,
    builders_key,
    holder_of,
    is_declared_type,
    lock_key,
    may_change,
    new_references,
)
from shardforge.sql.ddl.privileges import ownership
from shardforge.sql.extensions import members
from shardforge.sql.stored.references import Kind, Mention
from shardforge.txn.coordinator import LockStrength, WaitPolicy

if TYPE_CHECKING:
    from shardforge.sql.ddl.backfill.rewrite import Switch

Node = dict[str, Any]
_NAMED_KINDS: Final = frozenset(KIND_OF[kind] for kind in get_args(NamedObject))


class OutdatedError(TransactionError):
    """Another transaction changed or dropped an object after this statement read it.

    The statement now holds the object's lock, so `execute_ddl` can retry it. The client sees `message` only if a retry
    is not possible.
    """

    def __init__(
        self, message: str = "could not serialize access due to concurrent update", sqlstate: str = "40001"
    ) -> None:
        super().__init__(message, sqlstate)


class Ddl:
    """The state of one executing DDL statement."""

    def __init__(self, ctx: DdlContext, text: str = "", *, repeated: bool = False) -> None:
        """`repeated` means that the caller retries on OutdatedError, provided no change has been applied yet."""
        self._retryable = repeated
        self.ctx = ctx
        self.text = text
        """The statement's text, used to compute error positions."""
        self.transaction = ctx.transaction
        self.store = ctx.store
        self.inside: tuple[str, ...] = ()
        """The schema that CREATE SCHEMA is filling with its nested statements. It is searched first."""
        self.former: dict[int, Descriptor | None] = {}
        """The descriptors of changed objects as they were before the statement, by oid."""
        self.restarts_identity = False
        """Whether the statement is a TRUNCATE that restarts sequences."""
        self.has_applied = False
        self.changed_columns: dict[int, set[str]] = {}
        """Names of the columns whose values changed, by table. `verify_changed` checks them at statement end."""
        self.switch: Switch | None = None
        """The online rewrites that have copied their tables, but not yet locked them."""
        self.before = ctx.catalog
        """The catalog just before the statement's first change."""
        self.changes: list[Change] = []
        self._read = ctx.catalog
        """The catalog snapshot from which the statement read the objects that it has not locked."""
        self._permitted = False

    @property
    def may_repeat(self) -> bool:
        """Whether an OutdatedError would cause a retry rather than fail the statement."""
        return self._retryable and not self.has_applied

    @property
    def catalog(self) -> CatalogSnapshot:
        """The catalog, including the changes applied so far."""
        return self.ctx.catalog

    @property
    def database_id(self) -> int:
        """The session's database."""
        return self.ctx.catalog.database.id

    @property
    def search_path(self) -> tuple[str, ...]:
        """The search path, including the session's temporary schema even if this statement created it."""
        return self.ctx.catalog.session_path((*self.inside, *self.ctx.search_path), self.ctx.session_id)

    @property
    def owner(self) -> int:
        """The owner of new objects."""
        role = self.catalog.role_named(self.ctx.user)
        return SUPERUSER if role is None else role.id

    @property
    def current_role(self) -> Role:
        """The role that runs the statement. Raises: 42704 if it has been dropped."""
        return self.role({"roletype": "ROLESPEC_CURRENT_ROLE"})

    def role(self, node: Node) -> Role:
        """Resolve a RoleSpec node. Raises: 42704."""
        kind = node.get("roletype", "ROLESPEC_CSTRING")
        if kind == "ROLESPEC_SESSION_USER":
            name = self.ctx.session_user
        elif kind in ("ROLESPEC_CURRENT_USER", "ROLESPEC_CURRENT_ROLE"):
            name = self.ctx.user
        else:
            name = node.get("rolename", "public")
        role = self.catalog.role_named(name)
        if role is None:
            raise QueryError(f'role "{name}" does not exist', "42704")
        return role

    def notice(self, message: str, sqlstate: str = "00000", *, detail: str = "") -> None:
        """Send a NOTICE to the client."""
        self.ctx.notice("NOTICE", sqlstate, message, detail=detail)

    def skip_missing(self, message: str, sqlstate: str, *, missing_ok: bool) -> None:
        """Report a missing object: as a notice with IF EXISTS, and otherwise by raising `sqlstate`."""
        if not missing_ok:
            raise QueryError(message, sqlstate)
        self.notice(f"{message}, skipping")

    def skip_existing(self, message: str, sqlstate: str, *, if_not_exists: bool) -> None:
        """Report a duplicate object: as a notice with IF NOT EXISTS, and otherwise by raising `sqlstate`."""
        if not if_not_exists:
            raise QueryError(message, sqlstate)
        self.notice(f"{message}, skipping", sqlstate)

    def require_owner(self, found: Descriptor) -> None:
        """Raise 42501 unless the user owns the object."""
        if self.ctx.access is not None:
            ownership.require_owner(self.ctx.access, found)

    def forbid_in_block(self, statement: str) -> None:
        """Raise 25001 if the session is in a transaction block."""
        if self.ctx.in_block:
            raise TransactionError(f"{statement} cannot run inside a transaction block", "25001")

    async def new_oid(self) -> int:
        """Allocate an oid for a new object."""
        return await self.store.new_oid()

    async def new_row_type(self) -> int:
        """Allocate the oid of a new table's or view's row type. Its array type uses the following oid."""
        return ROW_OIDS.start + 2 * await self.store.new_oid()

    def is_committed(self, table: Table) -> bool:
        """Whether the table is visible to other transactions, that is, was not created by this one."""
        return self.store.current(self.catalog.database.name).table_by_id(table.id) is not None

    def writes_inside(self, table: Table) -> bool:
        """Whether new rows and index entries must be written in this transaction, not in separate ones.

        This applies to a table that the transaction created, if its fixed snapshot would hide separate commits.
        """
        return self.transaction.kept_snapshot is not None and not self.is_committed(table)

    # ---- locks -----------------------------------------------------------------------------------

    async def lock[Object: Table | View | Sequence](
        self, table: Object, mode: TableLockMode, *, nowait: bool = False, as_read: bool = False
    ) -> Object:
        """Lock a relation and return its latest descriptor. Raises: 42P01 if it was dropped; 55P03.

        If another transaction changed the relation, the statement is retried. When a retry is no longer possible, the
        statement continues with the new descriptor, or fails if `as_read` is set. The statement is also retried if the
        user lost a role during the wait, because privileges were checked before the wait.
        """
        held, access = self.ctx.lock_owner.held, self.ctx.access
        previous = None if may_change(held, table.id) else self._read.relation_by_id(table.id)
        if mode is TableLockMode.SHARE and not blocks_index_builds(held, table.id):
            await self._queue_behind_builders(table, nowait=nowait)
        await self.acquire(self.change(table), mode, table.name, nowait=nowait)
        found: Any = self.catalog.relation_by_id(table.id)
        if found is None or type(found) is not type(table):
            raise OutdatedError(f'relation "{table.name}" does not exist', "42P01")
        if (as_read or self.may_repeat) and previous is not None and found is not previous and found != previous:
            raise OutdatedError
        now = self.ctx.access
        if self.may_repeat and now is not None and (access is None or not access.roles <= now.roles):
            raise OutdatedError
        locked: Object = found
        return locked

    async def _queue_behind_builders(self, table: Table | View | Sequence, *, nowait: bool) -> None:
        """Queue behind other DDL that runs under SHARE. Taking SHARE first would block that DDL's lock upgrade."""
        await self.store.locks.acquire(
            self.ctx.lock_owner,
            builders_key(table.id),
            TableLockMode.EXCLUSIVE,
            timeout_ms=self.transaction.lock_timeout_ms,
            nowait=nowait,
            name=table.name,
            private=self._is_private(self.change(table)),
        )

    async def outlast(self, table: Table) -> None:
        """Wait for the transactions that currently use the table to end, without blocking new ones."""
        await self._outlast(table, TableLockMode.ACCESS_EXCLUSIVE)

    async def outlast_writers(self, table: Table) -> None:
        """Like `outlast`, but do not wait for transactions that have only read the table."""
        await self._outlast(table, TableLockMode.SHARE)

    async def _outlast(self, table: Table, mode: TableLockMode) -> None:
        owner, timeout_ms = self.ctx.lock_owner, self.transaction.lock_timeout_ms
        await self.store.locks.outlast(owner, table.id, mode, timeout_ms, private=self._is_private(self.change(table)))

    async def hold[Held: Schema | Routine | Role | Database](self, found: Held, mode: TableLockMode) -> Held:
        """Like `lock`, for a schema, routine, role or database. Raises: 42704 if it was dropped."""
        change = self.change(found)
        await self.acquire(change, mode, found.name)
        now: Any = self.current(change)
        if now is None:
            raise OutdatedError(f'{change.kind} "{found.name}" does not exist', "42704")
        held: Held = now
        return held

    async def acquire(self, about: Change, mode: TableLockMode, name: str, *, nowait: bool = False) -> None:
        """Lock an object of any kind, then refresh the catalog snapshot."""
        key, private = lock_key(about.kind, about.id, self.database_id), self._is_private(about)
        owner, timeout_ms = self.ctx.lock_owner, self.transaction.lock_timeout_ms
        await self.store.locks.acquire(
            owner, key, mode, timeout_ms=timeout_ms, nowait=nowait, name=name, private=private
        )
        self.ctx.catalog = self.store.refresh(self.ctx.catalog)

    def _is_private(self, about: Change) -> bool:
        """Whether an object is invisible to other processes, because it is temporary or uncommitted."""
        committed = self.store.current(self.catalog.database.name)
        found = self.current(about, committed)
        return found is None or self.store.is_temporary_here(found, committed)

    def strongest_lock(self, table: Table) -> TableLockMode:
        """The strongest lock mode that this transaction holds on a table, to be used for its descendants too."""
        return modes_of(self.ctx.lock_owner.held[table.id])[-1]

    def admits_writers(self, table: Table) -> bool:
        """Whether other transactions may be writing to the table, because we do not hold ACCESS EXCLUSIVE on it."""
        locks, owner = self.store.locks, self.ctx.lock_owner
        return not locks.holds(owner, table.id, TableLockMode.ACCESS_EXCLUSIVE)

    async def lock_exclusively[Object: Table | View | Sequence](self, table: Object) -> Object:
        """Lock in ACCESS EXCLUSIVE mode, which most forms of ALTER and DROP need."""
        return await self.lock(table, TableLockMode.ACCESS_EXCLUSIVE)

    # ---- changes ---------------------------------------------------------------------------------

    def change(self, descriptor: Descriptor, *, gone: bool = False) -> Change:
        """Build the change that stores `descriptor`, or with `gone` removes it."""
        database = 0 if isinstance(descriptor, Role | Database) else self.database_id
        if isinstance(descriptor, Schema):
            if not descriptor.database_id:  # a system schema is not stored until it is first changed
                descriptor = replace(descriptor, database_id=database)
            database = descriptor.database_id
        return Change(KIND_OF[type(descriptor)], database, descriptor.id, None if gone else descriptor)

    async def put(self, *descriptors: Descriptor) -> None:
        """Create or replace objects."""
        await self.apply(self.change(d) for d in descriptors)

    async def revise[Revised: Table | View | Sequence | UserType | Routine | NamedObject](
        self, descriptor: Revised, /, **changes: Any
    ) -> Revised:
        """Store the next version of an object, with some fields changed, and return it."""
        revised = replace(descriptor, version=descriptor.version + 1, **changes)
        await self.put(revised)
        return revised

    def existing_table(self, oid: int) -> Table:
        """Return the table with the changes so far. A lock or a dependency must guarantee that it exists."""
        table = self.catalog.table_by_id(oid)
        assert table is not None, "the table cannot have been dropped"
        return table

    async def remove(self, *descriptors: Descriptor) -> None:
        """Remove objects."""
        await self.apply(self.change(d, gone=True) for d in descriptors)

    @contextmanager
    def permitted(self) -> Iterator[None]:
        """Suspend ownership checks, for a statement that has already checked the privileges it needs."""
        before, self._permitted = self._permitted, True
        try:
            yield
        finally:
            self._permitted = before

    def _authorized(self, change: Change) -> Change:
        """Check ownership and return the change with the object's privileges filled in. Raises: 42501."""
        old, new = self.current(change), change.descriptor
        if self.ctx.access is not None and not self._permitted:
            ownership.check(self.ctx.access, old, new)
        return change if new is None else change._replace(descriptor=ownership.with_rights(self.catalog, old, new))

    async def apply(self, changes: Iterable[Change]) -> None:
        """Write the changes into the transaction and make them visible to the session.

        Raises: 42P07 or similar if a concurrent transaction took a name first; 42704 if it dropped a type;
        OutdatedError if it changed one of the objects or dropped one they reference; 42501; 55000 during an upgrade.
        """
        changes = tuple(changes)
        added = await self._lock_changed_objects(changes)
        changes = tuple(map(self._authorized, changes))
        for user, mention in added:
            self._check_reference(user, mention, changes)
        changes = await self._with_extension_members(changes)
        self.has_applied = True
        writes: dict[bytes, bytes | None] = {}
        new_names: dict[bytes, Descriptor] = {}
        version = self.store.coordinator.cluster_version
        for change in changes:
            yield_point()
            key = codec.descriptor_key(change.kind, change.database_id, change.id)
            old = self.current(change)
            self.former.setdefault(change.id, old)
            new = change.descriptor
            writes[key] = None if new is None else codec.encode_row(change.database_id, new, version)
            before = set() if old is None else set(names_of(change.database_id, old))
            after = set() if new is None else set(names_of(change.database_id, new))
            for name in before - after:
                writes.setdefault(name, None)
            for name in after - before:
                assert new is not None, "only an object has names"
                writes[name] = codec.encode(change.id)
                new_names[name] = new
        keys = sorted(writes)
        locked = await self.transaction.lock(keys, LockStrength.UPDATE, WaitPolicy.BLOCK)
        for lock in locked:
            if lock.key in new_names and lock.value is not None:
                holder = codec.decode_int(lock.value)
                if not any(change.id == holder for change in changes):
                    await self.store.catch_up()  # refresh the catalog: the client may use the existing object next
                    raise already_exists(new_names[lock.key])
        for key in keys:
            value = writes[key]
            if value is not None:
                self.transaction.put(key, value)
            else:
                self.transaction.delete(key)
        self.before = self.before if self.changes else self.catalog
        self.changes += changes
        former = self.catalog
        changed = self.ctx.catalog = former.with_changes(changes)
        self.ctx.report_changes(former, changed, ((one, self.current(one, former)) for one in changes))

    async def _with_extension_members(self, changes: tuple[Change, ...]) -> tuple[Change, ...]:
        """Update the member lists of extensions: remove dropped objects, add those that an install script creates."""
        steps = [(self.current(one), one.descriptor) for one in changes if one.database_id == self.database_id]
        dropped = {oid for old, new in steps for oid in members.objects_in(old).keys() - members.objects_in(new).keys()}
        for known in list(self.catalog.extensions) if dropped or self.ctx.installing else ():
            is_running = known.id == self.ctx.installing
            if not (is_running or members.references_any(known, dropped)) or any(one.id == known.id for one in changes):
                continue
            if is_running and not known.from_files:
                changes = tuple(one._replace(descriptor=members.marked(one.descriptor, known)) for one in changes)
                continue
            known = await self.lock_type(known, TableLockMode.SHARE_UPDATE_EXCLUSIVE)
            changed = members.without(known, dropped) if dropped else known
            for old, new in steps if is_running else ():
                changed = members.after_step(self.catalog, changed, old, new)
            if changed != known:
                changes += (self.change(changed),)
        return changes

    async def _lock_changed_objects(self, changes: Iterable[Change]) -> list[tuple[Descriptor, Mention]]:
        """Lock these objects against concurrent changes, and the objects that they newly reference against DROP.

        Returns the new references, each with the descriptor that contains it.
        """
        held = self.ctx.lock_owner.held
        added: list[tuple[Descriptor, Mention]] = []
        for change in changes:
            yield_point()
            read, new = self.current(change, self._read), change.descriptor
            known = read or self.current(change)
            if known is not None and not may_change(held, lock_key(change.kind, change.id, self.database_id)):
                mode = TableLockMode.ACCESS_EXCLUSIVE if new is None else TableLockMode.SHARE_UPDATE_EXCLUSIVE
                await self.acquire(change, mode, known.name)
                now = self.current(change)
                if read is not None and now is not read and now != read:
                    raise OutdatedError
            if new is not None:
                references = new_references(None if known is None else self.current(change), new)
                await self.keep({one.oid for one in references})
                added += [(new, one) for one in references]
        return added

    async def keep(self, oids: Iterable[int]) -> None:
        """Protect objects of any kind from DROP until the transaction ends. Raises: OutdatedError."""
        for oid in sorted(oids):
            read = holder_of(self._read, oid)
            holder = read or holder_of(self.catalog, oid)
            if holder is None:  # built in, or created by the same change
                continue
            change = self.change(holder)
            if lock_key(change.kind, change.id, self.database_id) in self.ctx.lock_owner.held:
                read = None  # any difference is this transaction's own work, or was seen when it took the lock
            elif isinstance(holder, UserType | Extension | NamedObject):
                await self.lock_type(holder, TableLockMode.ACCESS_SHARE)
            else:
                await self.acquire(change, TableLockMode.ACCESS_SHARE, holder.name)
            now = holder_of(self.catalog, oid)
            # A changed relation or composite type may have lost a column that we use. Other changes are harmless.
            if now is None or (isinstance(read, StoredRelation | CompositeType) and now is not read and now != read):
                raise OutdatedError

    def _check_reference(self, user: Descriptor, mention: Mention, changes: tuple[Change, ...]) -> None:
        """Check that an object may start to use a type or a collation. Raises: 42704, 42501, 0A000."""
        oid = mention.oid
        if oid in ROW_OIDS:
            row = self.catalog.row_type(oid) if mention.kind is Kind.USE else None
            is_temporary = isinstance(row, Table | View) and row.temporary_session
            if row and is_temporary and isinstance(user, Table | UserType) and user.schema_id != row.schema_id:
                raise unsupported(f'a permanent use of the row type of temporary relation "{row.name}"')
        elif is_declared_type(mention) or mention.path[-1][1] == "collation":
            used = holder_of(self.catalog, oid)
            # CREATE TABLE AS resolves its column types before the statement's catalog snapshot is taken.
            if used is None and all(change.id != oid for change in changes):
                raise QueryError(f"type with OID {oid} does not exist", "42704")
            if self.ctx.access is not None and isinstance(used, UserType):
                self.ctx.access.require(used, "U")

    def retry_if_changed(self, locked: Descriptor) -> None:
        """Retry the statement, if that is possible, when an object changed between its lookup and its lock."""
        if self.may_repeat:
            change = self.change(locked)
            read, now = self.current(change, self._read), self.current(change)
            if now is not read and now != read:
                raise OutdatedError

    def _type_or_object(self, oid: int) -> UserType | NamedObject | None:
        return self.catalog.type_by_id(oid) or self.catalog.objects.get(oid)

    async def lock_type[Lockable: UserType | Extension | NamedObject](
        self, known: Lockable, mode: TableLockMode
    ) -> Lockable:
        """Like `lock`, for a type, an extension or a `NamedObject`. Raises: 42704 if it was dropped."""
        await self.acquire(self.change(known), mode, known.name)
        found: Any = self._type_or_object(known.id) or self.catalog.extensions.get(known.id)
        if found is None:
            word = KIND_OF[type(known)] if isinstance(known, NamedObject) else type(known).__name__.lower()
            raise OutdatedError(f'{word} "{known.name}" does not exist', "42704")
        now: Lockable = found
        return now

    def current(self, change: Change, catalog: CatalogSnapshot | None = None) -> Descriptor | None:
        """Look up the object that a change refers to in `catalog`, by default the current one."""
        catalog = catalog or self.catalog
        if change.kind == "relation":
            found = catalog.relation_by_id(change.id)
            return found if isinstance(found, (Table, View, Sequence)) else None
        if change.kind == "type":
            return catalog.type_by_id(change.id) if change.database_id == self.database_id else None
        if change.kind == "extension":
            return catalog.extensions.get(change.id) if change.database_id == self.database_id else None
        if change.kind == "routine":
            return catalog.routines.stored(change.id) if change.database_id == self.database_id else None
        if change.kind in _NAMED_KINDS:
            return catalog.objects.get(change.id) if change.database_id == self.database_id else None
        if change.kind == "schema":
            inside = change.database_id == catalog.database.id
            return catalog.schema_by_id(change.id) if inside else None
        if change.kind == "role":
            return catalog.role_by_id(change.id)
        return next((d for d in catalog.databases() if d.id == change.id), None)

    async def mark_dropped(self, table: Table, indexes: tuple[int, ...] = ()) -> None:
        """Schedule a table's data, or only that of the given indexes, for deletion after commit."""
        await self.mark_all_dropped([codec.Dropped(table, indexes)])

    async def mark_all_dropped(self, data: Iterable[codec.Dropped]) -> None:
        """As `mark_dropped`, with one lock request for any number of tables."""
        self.has_applied = True
        # Each drop gets its own cleanup marker, because several indexes of one table may be dropped in succession.
        markers = {codec.dropped_key(await self.new_oid()): dropped for dropped in data}
        await self.transaction.lock(sorted(markers), LockStrength.UPDATE, WaitPolicy.BLOCK)
        for key, dropped in markers.items():
            yield_point()
            self.transaction.put(key, codec.encode_dropped(dropped, self.store.coordinator.cluster_version))

    # ---- names -----------------------------------------------------------------------------------

    def ensure_name_unused(self, schema: Schema, name: str) -> None:
        """Raise 42P07 if the schema has a relation with this name, or 42710 if it has such a type."""
        if self.catalog.relation_in(schema, name) is not None:
            raise QueryError(f'relation "{name}" already exists', "42P07")
        self.ensure_no_type(schema, name)

    async def claim_name(self, schema: Schema, name: str) -> bool:
        """Reserve a relation name until the transaction ends. Returns False if another transaction took it."""
        key = codec.name_key("relation", self.database_id, schema.id, name)
        [claimed] = await self.transaction.lock([key], LockStrength.UPDATE, WaitPolicy.BLOCK)
        if claimed.value is not None:
            await self.store.catch_up()
        return claimed.value is None

    def ensure_no_type(self, schema: Schema, name: str) -> None:
        """Raise 42710 if a type already has the name that a relation needs."""
        if self.catalog.type_in(schema, name) is not None:
            raise QueryError(
                f'type "{name}" already exists',
                "42710",
                hint="A relation has an associated type of the same name, so you must use a name that doesn't"
                " conflict with any existing type.",
            )

    def free_name(self, schema: Schema, wanted: Iterable[str], taken: Iterable[str] = ()) -> str:
        """Return the first name in `wanted` that is neither used in the schema nor in `taken`."""
        used = set(taken)
        return next(n for n in wanted if n not in used and self.catalog.relation_in(schema, n) is None)


def already_exists(descriptor: Descriptor) -> QueryError:
    """Build the error for a duplicate object name."""
    kind = BY_STRUCT[type(descriptor)]
    word = "relation" if kind.catalog == CLASS else kind.word
    return QueryError(f'{word} "{descriptor.name}" already exists', kind.duplicate)
