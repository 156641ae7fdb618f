"""Holds a session's settings, and implements SET, SET LOCAL and their rollback at the end of a transaction.

Each parameter has three values: `_reset` is what RESET restores, `_session` is what remains after the transaction
commits, and `_current` also includes SET LOCAL. `_undo` logs the previous values for rollbacks and savepoints.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final

from shardforge.encoding.letters import ascii_lower
from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.sql import pgdata
from shardforge.sql.catalog.descriptors import Database
from shardforge.sql.catalog.relations import Setting
from shardforge.sql.catalog.roles import READ_ALL_SETTINGS
from shardforge.sql.ddl.session_defaults import SUPERUSERS
from shardforge.sql.pgdata.releases import DEFAULT_VERSION, versions_in
from shardforge.sql.routines.host import TRANSACTION_MODES
from shardforge.sql.session.settings import audit_policy, ignored_parameters
from shardforge.sql.session.settings.parameter_types import without_unit
from shardforge.sql.session.settings.parameters import (
    CONSTANTS,
    GUARDED,
    PARAMETERS,
    RESERVED_PREFIX,
    check_changeable,
    check_custom_name,
    check_stored,
    milliseconds,
    normalized,
    parameter,
    version_parameters,
)
from shardforge.sql.session.settings.roles import (
    IDENTITY,
    NO_ROLE,
    OIDS,
    ROLE,
    ROLE_OID,
    SESSION,
    SESSION_OID,
    becoming,
    role_in,
    role_named,
)
from shardforge.txn.coordinator import Isolation

if TYPE_CHECKING:
    from shardforge.sql.catalog.descriptors import Role
    from shardforge.sql.catalog.snapshot import CatalogSnapshot

COMMIT_KEY = "shardforge.commit_key"
LEVEL = "shardforge.consistency_level"
_BINDING = (
    *("timezone", "datestyle", "intervalstyle", "search_path", "session_replication_role"),
    *("row_security", "xmloption", "shardforge.planner_off"),
)
_binding_of = itemgetter(*_BINDING)
_LEVELS: Final = {level.value: level for level in Isolation} | {"read uncommitted": Isolation.READ_COMMITTED}
_MODE_DEFAULTS: Final = {mode: f"default_{mode}" for mode in TRANSACTION_MODES}
_TIMEOUTS: Final = frozenset(
    {"statement_timeout", "lock_timeout", "transaction_timeout"}
    | {"idle_in_transaction_session_timeout", "idle_session_timeout"}
)
_STORED_ONLY: Final = frozenset({*_MODE_DEFAULTS.values(), "application_name", *ignored_parameters.DEFAULTS})
"""Parameters that are only stored: no `Settings` attribute, name resolution, plan or format depends on them."""


def without_tenant(binding: tuple[str, ...]) -> tuple[str, ...]:
    """Return a `Settings.binding` without the user and the search path."""
    at = 1 + _BINDING.index("search_path")
    return binding[1:at] + binding[at + 1 :]


class Settings:
    """A session's parameter values, by lower-case name. Frequently used ones are also cached as attributes.

    `binding` holds the values that statement binding depends on, and is part of plan cache keys.
    """

    def __init__(self, defaults: Mapping[str, str] | None = None) -> None:
        self._session = {name: p.default for name, p in PARAMETERS.items()}
        self._session.update({_lowered(name): value for name, value in (defaults or {}).items()})
        self._session.update(dict.fromkeys(OIDS.values(), ""))
        self._reset = dict(self._session)
        self._current = dict(self._session)
        self._set_counts: dict[str, int] = {}
        """The number of non-LOCAL SETs of each parameter that were not rolled back, even if they changed no value."""
        self._undo: list[tuple[str, str | None, str | None, int]] = []
        self._logged_names: set[str] = set()
        """The names that already have an `_undo` entry since the last mark."""
        self.catalog_now: Callable[[], Any] | None = None
        """Returns the session's CatalogFunctions."""
        self.present_catalog: Callable[[], CatalogSnapshot | None] = lambda: None
        """Returns the latest catalog if the session reads an older one. Privileges are required in both."""
        self.transaction_us: int | None = None
        """The transaction's start time in microseconds since 2000, for input such as 'today'."""
        self.follows = False
        """Whether the session reads on a follower, which supports neither writes nor strong reads."""
        self.is_barred = False
        """Whether the cluster was read-only when the transaction began."""
        self._role_names: dict[str, str] = {}
        """The roles' current names, by oid as stored under the keys in `OIDS`."""
        self.definer: Role | None = None
        """The owner of the running SECURITY DEFINER function or materialized view query."""
        self.version = 0
        """Incremented on every change."""
        self.meaning_version = 0
        """Incremented on every change that may affect a statement's meaning, or how values are parsed or printed.

        Applications set modes, timeouts and custom parameters in every transaction. Those do not increment it, so the
        session keeps its name resolution scope, its encoders and its bound statements.
        """
        self._defaults_version = self._initial_version = -1
        self.postgresql_version: int = DEFAULT_VERSION
        self.revision = 0
        self.ascii_ctype = False
        self.restricted = False
        """Whether a table owner's code is running on behalf of this session's user. See `session.ddl.restricted`."""
        self.changed: set[str] = set()
        """Names changed since the connection last reported them."""
        self.inherited: Mapping[str, str] | None = None
        """The cluster's defaults, for a client session. Internal sessions do not follow them."""
        self.chosen: frozenset[str] = frozenset()
        """The parameters whose defaults were set by the session's role, database or client."""
        self.transaction_timeout_ms = 0
        self.on_transaction_timeout: Callable[[], None] | None = None
        """Called when `transaction_timeout_ms` changes, because it also applies to the running transaction."""
        self._refresh()

    @property
    def catalog(self) -> Any:
        """The session's current CatalogFunctions, used to parse and print object names and enum labels."""
        return None if self.catalog_now is None else self.catalog_now()

    def _refresh_after(self, names: list[str]) -> None:
        """Update the attributes that may depend on these parameters."""
        self.version += 1
        for name in names:
            if name in _MODE_DEFAULTS:
                self._refresh_modes()
            elif name in _TIMEOUTS:
                self._refresh_timeouts()
            elif not _is_stored_only(name):
                self._refresh()
                return

    def _refresh_modes(self) -> None:
        current = self._current
        self.isolation = current["transaction_isolation"]
        self.isolation_level = _LEVELS[self.isolation]
        """The isolation level for a transaction that begins now."""
        self.as_of = current["shardforge.as_of_system_time"]
        self.sees_newest = self.isolation == "read committed" and not self.as_of
        """Whether a statement that is alone in its transaction may read the latest rows, without a snapshot."""
        self.modes = (self.isolation, self.as_of)
        """The settings that are fixed once a transaction has run its first query."""
        self.reads_only = bool(self.as_of) or current["transaction_read_only"] == "on"

    def _refresh_timeouts(self) -> None:
        current = self._current
        self.statement_timeout_ms = milliseconds(current["statement_timeout"])
        self.lock_timeout_ms = milliseconds(current["lock_timeout"])
        self.idle_in_transaction_timeout_ms = milliseconds(current["idle_in_transaction_session_timeout"])
        self.idle_timeout_ms = milliseconds(current["idle_session_timeout"])
        limit = milliseconds(current["transaction_timeout"])
        if limit != self.transaction_timeout_ms:
            self.transaction_timeout_ms = limit
            if self.on_transaction_timeout is not None:
                self.on_transaction_timeout()

    def _refresh(self) -> None:
        current = self._current
        self.version += 1
        self.meaning_version += 1
        self._refresh_modes()
        self._refresh_timeouts()
        self.commit_key = current[COMMIT_KEY]
        self.timezone = current["timezone"]
        self.datestyle = current["datestyle"]
        self.intervalstyle = current["intervalstyle"]
        self.bytea_output = current["bytea_output"]
        self.client_encoding = current["client_encoding"]
        self.extra_float_digits = int(current["extra_float_digits"])
        slow = current["log_min_duration_statement"]
        self.slow_seconds = math.inf if slow == "-1" else milliseconds(slow) / 1000
        self.logs_statements = current["log_statement"] != "none"
        self.audit: audit_policy.Policy | None = audit_policy.policy_of(current)
        """What to write to the audit log, or None if auditing is off."""
        self.logs_lock_waits = current["log_lock_waits"] == "on"
        self.backslashes_escape = current["standard_conforming_strings"] == "off"
        self.planner_off = current["shardforge.planner_off"]
        self.fast_paths = current["shardforge.fast_paths_off"] == "off"
        self.columnar = current["shardforge.columnar"] == "on"
        self.skip_damaged = current["shardforge.skip_damaged"] == "on"
        self.replica = current["session_replication_role"] == "replica"
        """Whether session_replication_role is 'replica', which disables most triggers and foreign keys."""
        self.search_path = current["search_path"]
        self.session_user = self._role_names.get(current[SESSION_OID], current[SESSION])
        self._acting = SESSION if current[ROLE] == NO_ROLE else ROLE
        self.user_oid = current[OIDS[self._acting]]
        self.user = self._role_names.get(self.user_oid, current[self._acting])
        """The role whose privileges apply."""
        if self.definer is not None:
            self.user, self.user_oid = self.definer.name, str(self.definer.id)
        self.binding: tuple[str, ...] = (self.user, *_binding_of(current))
        """The settings that a statement's meaning depends on. They are part of plan cache keys."""
        if not self.fast_paths:  # added only then, because a routed plan must have the same key in every release
            self.binding += ("fast_paths_off",)
        if "view" in current["restrict_nonsystem_relation_kind"].lower():
            self.binding += ("views_restricted",)

    def binding_values(self) -> dict[str, str]:
        """Return the defaults that give another `Settings` the same `binding`, to rebind a statement elsewhere."""
        return dict(zip((SESSION, *_BINDING), self.binding, strict=False))

    def show(self, name: str) -> str:
        """Return the current value. Raises: 42704 for an unknown name, 42501 as `get` does."""
        value = self.get(name)
        return parameter(name).default if value is None else value

    def get(self, name: str) -> str | None:
        """The current value, or None for an unknown name. Raises: 42501 if the user may not see it."""
        name = _lowered(name)
        if name in GUARDED and not self._may_read_all():
            message = f'must be superuser or have privileges of pg_read_all_settings to examine "{name}"'
            raise QueryError(message, "42501")
        value = self._current.get(name)
        return CONSTANTS[name].default if value is None and name in CONSTANTS else value

    def bulk_work(self) -> str:
        """Return how the session's bulk work should run, or "" for the node's default."""
        return self._current["shardforge.bulk_work"] if self.fast_paths else "rows"

    def knows(self, name: str) -> bool:
        """Whether a parameter with this lower-case name exists, regardless of who may see it."""
        return name in self._current or name in CONSTANTS

    def _may_read_all(self) -> bool:
        catalog = self.catalog
        if catalog is None:
            return self._is_superuser
        return catalog.access is None or READ_ALL_SETTINGS in catalog.access.roles

    def values(self) -> dict[str, str]:
        """The current value of every parameter."""
        return dict(self._current)

    def all(self) -> list[Setting]:
        """List all parameters by name. Those of other PostgreSQL versions can be set and shown, but are omitted."""
        names = {*self._current, *CONSTANTS}.difference(OIDS.values())
        found = [self._described(name) for name in sorted(names if self._may_read_all() else names - GUARDED)]
        return [one for one in found if one.row is None or self.postgresql_version in versions_in(one.row.span)]

    def _described(self, name: str) -> Setting:
        known = PARAMETERS.get(name) or CONSTANTS.get(name)
        row = pgdata.settings().get(name) or audit_policy.ROWS.get(name)
        built_in = "" if known is None else known.default
        values = [self._current.get(name, built_in), built_in, self._reset.get(name, built_in)]
        current, default, reset = values if row is None else [without_unit(row, value) for value in values]
        if known is None:
            return Setting(name, values[0], current, default, reset, False, row)
        return Setting(known.name, values[0], current, default, reset, known.read_only, row)

    def set(self, name: str, value: str, *, local: bool = False) -> None:
        """SET [LOCAL]. A dotted name outside our own prefixes is a custom parameter, and accepts any text."""
        name = _lowered(name)
        if name in IDENTITY:
            self._set_identity(name, value, local=local)
            return
        self._define(name)
        self._check_permission(name)
        if name == COMMIT_KEY:
            self._check_commit_key(value, for_transaction=local)
        if name == "default_text_search_config" and self.catalog is not None:
            kept = self.catalog.configuration_setting(value)
        else:
            kept = normalized(name, value, self._current.get(name)) if name in PARAMETERS or "." not in name else value
        if self.follows:
            _check_follower(name, kept)
        elif self.is_barred and name == "transaction_read_only" and kept == "off":
            raise QueryError("cannot set transaction read-write mode during recovery", "0A000")
        self._put(name, kept, local=local)

    def _check_commit_key(self, key: str, *, for_transaction: bool) -> None:
        """Raise if a commit key (an idempotency key) is set for the whole session, or is changed in a transaction.

        COMMIT records only one key, so a retry under a replaced key would be applied twice.
        """
        if key and not for_transaction:
            message = f'parameter "{COMMIT_KEY}" can only be set for one transaction'
            raise QueryError(message, "55P02", hint="Use SET LOCAL.")
        if self.commit_key and key != self.commit_key:
            raise QueryError(f'parameter "{COMMIT_KEY}" is already set for this transaction', "25001")

    def _define(self, name: str) -> None:
        """Define a custom parameter on first use. It continues to exist even if the transaction rolls back."""
        if name not in self._session and "." in name:
            check_custom_name(name)
            self._session[name] = self._current[name] = ""
            self.version += 1

    def check_stored(self, name: str, value: str) -> None:
        """See `parameters.check_stored`."""
        check_stored(_lowered(name), value)

    @property
    def _is_superuser(self) -> bool:
        catalog = self.catalog  # is_superuser stays on in open sessions after the role loses the attribute
        if catalog is not None:
            present = self.present_catalog() or catalog.snapshot
            return self.acting_role(catalog.snapshot).superuser and self.acting_role(present).superuser
        return self._current["is_superuser"] == "on" if self.definer is None else self.definer.superuser

    def _check_permission(self, name: str) -> None:
        """Raise 42501 if the user may neither set nor reset a parameter."""
        if (name in SUPERUSERS or name in audit_policy.DEFAULTS) and not self._is_superuser:
            raise QueryError(f'permission denied to set parameter "{name}"', "42501")

    def _set_identity(self, name: str, value: str | None, *, local: bool) -> None:
        """Implement SET ROLE and SET SESSION AUTHORIZATION. None restores the session's initial value."""
        if self.definer is not None:
            raise QueryError(f'cannot set parameter "{name}" within security-definer function', "42501")
        if self.catalog is None:
            raise QueryError(f'parameter "{name}" cannot be changed', "55P02")
        catalog = self.catalog.snapshot
        if value is None and self._reset[OIDS[name]]:
            target: Role | None = role_in(catalog, self._reset, name)
        else:
            target = role_named(catalog, name, self._reset[name] if value is None else value)
        values, present = self._reset if name == SESSION else self._current, self.present_catalog()
        if present is not None:
            becoming(present, name, target, role_in(present, values, SESSION))
        for key, new_value in becoming(catalog, name, target, role_in(catalog, values, SESSION)).items():
            self._put(key, new_value, local=local, refreshed=False)
        if target is None and not local:  # the current session user may be a LOCAL one
            self._session["is_superuser"] = "on" if role_in(catalog, self._session, SESSION).superuser else "off"
        if target is not None:
            self._role_names[str(target.id)] = target.name
        self._refresh()

    def follow_roles(self, catalog: CatalogSnapshot) -> None:
        """Refresh the names of the session's roles. The first call also resolves the initial names to oids."""
        for name, key in OIDS.items():
            if not self._reset[key] and (found := catalog.role_named(self._reset[name])) is not None:
                for values in (self._reset, self._session, self._current):
                    if values[name] == found.name:
                        values[key] = str(found.id)
        names = {self._current[key]: role_in(catalog, self._current, name).name for name, key in OIDS.items()}
        names.pop("", None)
        if not names.items() <= self._role_names.items():
            self._role_names.update(names)
            self._refresh()

    def role_oids(self) -> frozenset[int]:
        """Return the oids of the login role and of the roles that the session has switched to."""
        layers = (self._reset, self._session, self._current)
        return frozenset(int(values[key]) for values in layers for key in OIDS.values() if values[key])

    def login(self, catalog: CatalogSnapshot) -> Role:
        """Return the login role as it is defined in this catalog."""
        return role_in(catalog, self._reset, SESSION)

    @contextmanager
    def acting_as(self, definer: Role | None) -> Iterator[None]:
        """Temporarily make `definer` the current user. None leaves the current user unchanged."""
        before = self.definer
        try:
            self.definer = definer or before
            self._refresh()
            yield
        finally:
            self.definer = before
            self._refresh()

    @contextmanager
    def for_call(self, clauses: tuple[tuple[str, str], ...]) -> Iterator[None]:
        """Apply a function's SET clauses during its call. A non-LOCAL SET, or a SET of another name, persists."""
        names = {_lowered(name) for name, _ in clauses}
        names |= {*IDENTITY, ROLE_OID, SESSION_OID, "is_superuser"} if names & set(IDENTITY) else set()
        for name in names:
            self._define(name)
        counts = self._set_counts
        before = [(name, counts.get(name, 0), self._current[name]) for name in sorted(names) if name in self._session]
        try:
            for name, value in clauses:
                if _lowered(name) == COMMIT_KEY:
                    self._check_commit_key(value, for_transaction=False)
                self.set(name, value, local=True)
            yield
        finally:
            for name, count, current in before:
                if counts.get(name, 0) == count:
                    self._put(name, current, local=True, refreshed=False)
            self._refresh()

    def own_roles(self, catalog: CatalogSnapshot) -> tuple[Role, Role]:
        """Return the session user, and the current user ignoring SECURITY DEFINER functions."""
        return role_in(catalog, self._current, SESSION), role_in(catalog, self._current, self._acting)

    def acting_role(self, catalog: CatalogSnapshot) -> Role:
        """Return the current user as it is defined in this catalog. A dropped role has no privileges."""
        if self.definer is not None:
            return catalog.role_by_id(self.definer.id) or self.definer
        return role_in(catalog, self._current, self._acting)

    def reset(self, name: str, *, local: bool = False) -> None:
        """RESET one parameter, or SET [LOCAL] it TO DEFAULT."""
        name = _lowered(name)
        if name in IDENTITY:
            self._set_identity(name, None, local=local)
            return
        if "." not in name:
            check_changeable(parameter(name))
        self._check_permission(name)
        if name == COMMIT_KEY:
            self._check_commit_key("", for_transaction=False)
        self._define(name)
        self._put(name, self._reset.get(name, ""), local=local)

    def reset_all(self) -> None:
        """RESET ALL. It keeps the user, the transaction's modes and commit key, and what the user may not reset."""
        preserved = {*IDENTITY, ROLE_OID, SESSION_OID, *TRANSACTION_MODES, COMMIT_KEY}
        if not self._is_superuser:
            preserved.update(audit_policy.DEFAULTS)
        for name in list(self._current):
            known = PARAMETERS.get(name)
            if name not in preserved and (known is None or not known.read_only):
                self._put(name, self._reset.get(name, ""), local=False, refreshed=False)
        self._refresh()

    @property
    def is_initial(self) -> bool:
        """Whether every parameter has the value that RESET would give it."""
        if self._initial_version != self.version and self._session == self._current == self._reset:
            self._initial_version = self.version
        return self._initial_version == self.version and self.definer is None

    def forget_custom(self) -> None:
        """Remove the custom parameters that were defined since the session began. RESET only clears their values."""
        if len(self._session) > len(self._reset):
            for name in self._session.keys() - self._reset.keys():
                del self._session[name], self._current[name]
                self.changed.discard(name)
                self._set_counts.pop(name, None)
            self._refresh_after([])

    def overrides(self) -> frozenset[tuple[str, str]]:
        """Return the names and values that differ from their RESET values."""
        return frozenset(self._session.items() - self._reset.items())

    def force(self, name: str, value: str) -> None:
        """Set a parameter on behalf of the server (such as session_authorization), outside any transaction."""
        name = _lowered(name)
        self._session[name] = self._current[name] = self._reset[name] = value
        self.changed.add(name)
        self._refresh_after([name])

    def bar(self, is_barred: bool) -> None:
        """Record, outside any transaction, whether the cluster is read-only. The change is reported to the client."""
        self.is_barred = is_barred
        self.force("in_hot_standby", "on" if is_barred else "off")

    def follow_database(self, database: Database) -> None:
        """Adopt the revision, character classification and reported PostgreSQL version of the session's database."""
        self.ascii_ctype = database.letters.ascii_ctype
        self.revision, version = database.revision, database.postgresql_version
        if version != self.postgresql_version:
            self.postgresql_version = version
            for name, value in version_parameters(version).items():
                self.force(name, value)

    def inherit(self, defaults: Mapping[str, str]) -> None:
        """Apply new cluster defaults, outside any transaction. Values that the session has SET are kept."""
        before = self.inherited
        if before is None:
            return
        self.inherited = defaults
        for name in sorted({*before, *defaults} - self.chosen):
            if before.get(name) != defaults.get(name):
                value = defaults.get(name, PARAMETERS[name].default if name in PARAMETERS else "")
                if self._session.get(name, "") == self._reset.get(name, ""):
                    self._session[name] = self._current[name] = value
                    self.changed.add(name)
                self._reset[name] = value
        self._refresh()

    def adopt_transaction_defaults(self, *, reads_only: bool) -> None:
        """Reset the transaction modes to the session's defaults, if any setting has changed since the last reset.

        A mode chosen by SET is kept until its transaction ends, even without BEGIN.
        """
        if self.version == self._defaults_version:
            return
        current = self._current
        for mode, source in _MODE_DEFAULTS.items():
            default = "on" if reads_only and mode == "transaction_read_only" else current[source]
            if current[mode] != default and all(name != mode for name, _, _, _ in self._undo):
                self.force(mode, default)
        self._defaults_version = self.version

    def _put(self, name: str, value: str, *, local: bool, refreshed: bool = True) -> None:
        if name not in self._logged_names:  # a trigger may set it for each of a million rows
            self._logged_names.add(name)
            self._undo.append((name, self._session.get(name), self._current.get(name), self._set_counts.get(name, 0)))
        if not local:
            self._session[name] = value
            self._set_counts[name] = self._set_counts.get(name, 0) + 1
        if self._make_current(name, value) and refreshed:
            self._refresh_after([name])

    def _make_current(self, name: str, value: str | None) -> bool:
        """Make a value current, and return whether it changed."""
        if self._current.get(name) == value:
            return False
        _restore(self._current, name, value)
        self.changed.add(name)
        return True

    def mark(self) -> int:
        """Return a position to roll back to, for a savepoint. The start of the transaction is 0."""
        self._logged_names.clear()
        return len(self._undo)

    def rollback_to(self, mark: int) -> None:
        """Undo every SET since `mark`."""
        self._logged_names.clear()
        altered: list[str] = []
        while len(self._undo) > mark:
            name, session, current, count = self._undo.pop()
            self._set_counts[name] = count
            _restore(self._session, name, session)
            if self._make_current(name, current):
                altered.append(name)
        self._refresh_after(altered)

    def end_transaction(self, *, committed: bool) -> None:
        """Commit or undo the transaction's SETs. SET LOCAL is always undone."""
        if not self._undo:
            return
        if not committed:
            self.rollback_to(0)
            return
        altered = [name for name, _, _, _ in self._undo if self._make_current(name, self._session.get(name))]
        self._undo.clear()
        self._logged_names.clear()
        self._refresh_after(altered)


def _is_stored_only(name: str) -> bool:
    """Whether the name is in `_STORED_ONLY` or is a custom parameter."""
    return name in _STORED_ONLY or ("." in name and name not in PARAMETERS and not name.startswith(RESERVED_PREFIX))


def _lowered(name: str) -> str:
    """Convert a name to lower case, in slices if it is long. A custom parameter's name can be arbitrarily long."""
    return ascii_lower(name) if len(name) <= sliced.STRETCH else sliced.changed(name, ascii_lower)


def _check_follower(name: str, value: str) -> None:
    """Raise 0A000 for a setting that a follower session cannot support."""
    if name == LEVEL and value == "strong":
        raise QueryError(
            "a session on a follower cannot use strong reads",
            "0A000",
            hint=f"Connect without {LEVEL} to be served by the leader.",
        )
    if name == "transaction_read_only" and value == "off":
        raise QueryError(
            "cannot set transaction read-write mode during recovery",
            "0A000",
            detail="This session reads on a follower.",
            hint=f"Connect without {LEVEL} to write.",
        )


def _restore(values: dict[str, str], name: str, value: str | None) -> None:
    if value is None:
        values.pop(name, None)
    else:
        values[name] = value
