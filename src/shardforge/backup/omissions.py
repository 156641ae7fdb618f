"""Defines the kinds of loss that a restore can report. PURE.

A *loss* is something in the backup that the restore omits or changes, such as a foreign key. A notice that reports a
loss fails the restore, unless the user has accepted that kind of loss.
"""

from __future__ import annotations

from enum import StrEnum


class Omitted(StrEnum):
    """The kinds of loss, as `--accept` names them."""

    BACKUPS = "backups"
    CHECKS = "checks"
    DEFAULTS = "defaults"
    FOREIGN_KEYS = "foreign-keys"
    INDEXES = "indexes"
    NAMES = "names"
    OIDS = "oids"
    PARENTS = "parents"
    PARTS = "parts"
    PASSWORDS = "passwords"
    POLICIES = "policies"
    QUERIES = "queries"
    REG_VALUES = "reg-values"
    ROLES = "roles"
    RULES = "rules"
    SEQUENCES = "sequences"
    SETTINGS = "settings"
    SLOTS = "slots"
    STATISTICS = "statistics"
    SUBSCRIPTIONS = "subscriptions"
    TRIGGERS = "triggers"


Notices = dict[str, Omitted | None]
"""The texts of notices in order, each with its kind of loss, or None if nothing is lost."""
