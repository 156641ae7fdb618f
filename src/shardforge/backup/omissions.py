"""Defines the kinds of loss that a restore can report. PURE.

A notice that has a kind reports a loss, which fails the restore unless the user has accepted that kind.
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
