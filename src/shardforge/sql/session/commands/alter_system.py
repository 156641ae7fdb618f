"""Implements ALTER SYSTEM, which changes a configuration key or a parameter's default on all nodes at once.

Source: PostgreSQL 15, src/backend/utils/misc/guc.c (AlterSystemSetConfigFile).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from shardforge.config import ConfigError, SecurityConfig
from shardforge.config.live import SYSTEM_KEYS, altered
from shardforge.config.login_rules import CERTIFICATE, PASSWORD, REJECT, Login, rule_for
from shardforge.errors import DatabaseError, QueryError, TransactionError
from shardforge.scheduler.waiting import shielded
from shardforge.sql.ddl.set_clauses import value_of
from shardforge.sql.routines.host import TRANSACTION_MODES
from shardforge.sql.session.cluster.system_settings import change_settings
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.reading import as_of
from shardforge.sql.session.results.outcome import Outcome
from shardforge.sql.session.settings.defaults import KEY_NAMES
from shardforge.sql.session.settings.parameters import CONSTANTS, PARAMETERS, check_custom_name, normalized
from shardforge.sql.session.settings.roles import IDENTITY
from shardforge.sql.session.settings.values import COMMIT_KEY
from shardforge.sql.session.state import SessionState
from shardforge.sql.session.transaction import read_only

_SESSION_ONLY: Final = frozenset({*IDENTITY, *TRANSACTION_MODES, COMMIT_KEY, as_of.NAME})


async def run(session: SessionState, node: dict[str, Any], prepared: Prepared, params: Sequence[Any]) -> Outcome:
    """Run ALTER SYSTEM SET, RESET or RESET ALL."""
    setting, instance = node["setstmt"], session.instance
    name = setting.get("name", "").lower()
    if session.access is not None:
        what = f'set parameter "{name}"' if name else "perform ALTER SYSTEM RESET ALL"
        raise QueryError(f"permission denied to {what}", "42501")
    if session.in_block or session.routines.running:
        raise TransactionError("ALTER SYSTEM cannot run inside a transaction block", "25001")
    if session.stale is not None:
        raise read_only.refusal("ALTER SYSTEM", session.stale.hint)
    name = KEY_NAMES.get(name, name)
    value = value_of(setting) if setting["kind"] == "VAR_SET_VALUE" else None
    if name:
        _check(session, name, value)

    def change(settings: dict[str, str]) -> dict[str, str]:
        changed = {key: old_value for key, old_value in settings.items() if name and key != name}
        changed |= {} if value is None else {name: value}
        security = instance.live.under(changed).security
        protected = instance.catalog.is_protected(instance.user_of(session))
        if security.rules_for(protected=protected) != instance.config.security.rules_for(protected=protected):
            _check_no_lockout(session, security)
        return changed

    failures: list[DatabaseError] = []

    async def store() -> None:
        try:
            await change_settings(instance, change)
        except DatabaseError as error:
            failures.append(error)

    session.has_committed = True
    await shielded(instance.tasks.spawn(store()))  # once committed, all processes must be notified
    if failures:
        raise failures[0]
    return Outcome("ALTER SYSTEM")


def _check(session: SessionState, name: str, value: str | None) -> None:
    """Validate a setting. Raises: 42704 if unknown, 55P02 if ALTER SYSTEM cannot change it, 22023 for a bad value."""
    config = session.instance.config
    if name in SYSTEM_KEYS:
        try:
            if value is not None:
                altered(config, name, value)
        except ConfigError as error:
            raise QueryError(error.message.removeprefix("ALTER SYSTEM: "), "22023") from None
    elif name in _SESSION_ONLY or name in CONSTANTS or _is_read_only(name):
        raise QueryError(f'parameter "{name}" cannot be changed', "55P02")
    elif name in PARAMETERS or "." not in name:
        normalized(name, session.settings.show(name) if value is None else value)
    elif value is not None or name not in session.instance.live.altered:  # an earlier release may have stored it
        check_custom_name(name, cluster_wide=True)


def _is_read_only(name: str) -> bool:
    return "." not in name and name in PARAMETERS and PARAMETERS[name].read_only


def _check_no_lockout(session: SessionState, security: SecurityConfig) -> None:
    """Raise 55000 if these rules would reject the session's own login, and so lock its user out."""
    origin, catalog = session.origin, session.instance.catalog
    user = session.instance.user_of(session)
    login = Login(origin.host, origin.tls, user, catalog.groups_of(user), session.database)
    rule, role = rule_for(security.rules_for(protected=catalog.is_protected(user)), login), catalog.role_named(user)
    if rule is None or rule.method == REJECT:
        why = "no rule would allow the login"
    elif rule.method == PASSWORD and (role is None or role.verifier is None):
        why = "it has no password"
    elif (rule.method == CERTIFICATE or rule.options) and origin.certified is None:
        why = "it did not present a certificate"
    else:
        return
    raise QueryError(
        f'role "{session.user}" could not log in again from here, because {why}',
        "55000",
        hint="Make the change in a session that the new rules allow.",
    )
