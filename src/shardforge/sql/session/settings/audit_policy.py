"""Declares the pgaudit parameters, and derives the audit policy from their values. PURE."""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from operator import itemgetter
from typing import Final, NamedTuple

from shardforge.encoding.letters import BLANKS
from shardforge.sql.pgdata import SettingRow
from shardforge.sql.session.settings.parameter_types import typed_value

LOG: Final = "pgaudit.log"
AUDIT_ROLE: Final = "pgaudit.role"
_CLASSES: Final = frozenset({"READ", "WRITE", "FUNCTION", "ROLE", "DDL", "MISC", "MISC_SET"})
_CLASSES_BY_WORD: Final = {name.lower(): frozenset({name}) for name in _CLASSES} | {
    "misc": frozenset({"MISC", "MISC_SET"}),
    "all": _CLASSES,
    "none": frozenset(),
}
_LEVELS: Final = ("debug5", "debug4", "debug3", "debug2", "debug1", "info", "notice", "warning", "log")
_DECLARED: Final = (
    (LOG, "string", "none", "The classes of statements that go to the audit log."),
    (AUDIT_ROLE, "string", "", "The role whose privileges mark the relations to audit."),
    ("pgaudit.log_catalog", "bool", "on", "Audits also the queries that read only catalog tables."),
    ("pgaudit.log_client", "bool", "off", "Sends each line of a statement to the client too."),
    ("pgaudit.log_level", "enum", "log", "The level of the lines that the client gets."),
    ("pgaudit.log_parameter", "bool", "off", "Shows the parameters and constants of statements."),
    ("pgaudit.log_parameter_max_size", "integer", "0", "Leaves out parameters of more bytes. 0 sets no limit."),
    ("pgaudit.log_relation", "bool", "off", "Writes a line for each relation of a statement."),
    ("pgaudit.log_rows", "bool", "off", "Adds a line with the number of rows when a statement ends."),
    ("pgaudit.log_statement", "bool", "on", "Shows the text of statements."),
    ("pgaudit.log_statement_once", "bool", "off", "Shows the text only in the first line of a substatement."),
)


def _row(name: str, kind: str, description: str) -> SettingRow:
    low, high = ("0", str(2**30 - 1)) if kind == "integer" else ("", "")
    choices = _LEVELS if kind == "enum" else ()
    return SettingRow(name, kind, "", low, high, choices, "superuser", "Customized Options", description)


DEFAULTS: Final = {name: default for name, _, default, _ in _DECLARED}
ROWS: Final = {name: _row(name, kind, description) for name, kind, _, description in _DECLARED}
_values_in: Final = itemgetter(*DEFAULTS)


class Policy(NamedTuple):
    """The audit settings of a session that is being audited."""

    classes: frozenset[str]
    role: str
    log_catalog: bool
    log_parameter: bool
    log_relation: bool
    log_rows: bool
    log_statement: bool
    log_statement_once: bool
    parameter_bytes_max: int
    client_severity: str
    """The severity of the notices that echo the audit lines to the client, or empty if none are sent."""


def normalized(name: str, value: str) -> str:
    """Return a value in the form that SHOW displays. Raises: ValueError, 22023."""
    if name == LOG:
        classes_in(value)
    return typed_value(ROWS[name], value)


def classes_in(value: str) -> frozenset[str]:
    """Evaluate a class list such as "all, -misc" from left to right. Raises: ValueError."""
    classes: frozenset[str] = frozenset()
    for item in value.split(",") if value.strip(BLANKS) else ():
        word = item.strip(BLANKS).strip('"').lower()
        named = _CLASSES_BY_WORD.get(word.removeprefix("-"))
        if named is None:
            raise ValueError(word)
        classes = classes - named if word.startswith("-") else classes | named
    return classes


def policy_of(values: Mapping[str, str]) -> Policy | None:
    """Return the policy for the normalized values of all parameters, or None if auditing is off."""
    return None if values[LOG] == "none" and not values[AUDIT_ROLE] else _policy(_values_in(values))


@lru_cache(maxsize=64)  # needed on every call of a SECURITY DEFINER function
def _policy(values: tuple[str, ...]) -> Policy | None:
    given = {name.removeprefix("pgaudit."): value for name, value in zip(DEFAULTS, values, strict=True)}
    policy = Policy(
        classes=classes_in(given["log"]),
        role=given["role"],
        log_catalog=given["log_catalog"] == "on",
        log_parameter=given["log_parameter"] == "on",
        log_relation=given["log_relation"] == "on",
        log_rows=given["log_rows"] == "on",
        log_statement=given["log_statement"] == "on",
        log_statement_once=given["log_statement_once"] == "on",
        parameter_bytes_max=int(given["log_parameter_max_size"]),
        client_severity=given["log_level"].rstrip("12345").upper() if given["log_client"] == "on" else "",
    )
    return policy if policy.classes or policy.role else None
