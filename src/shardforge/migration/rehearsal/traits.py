"""What a statement may do, also through the functions, views, policies, operators and types that it names.

A read-only transaction still lets a function take advisory locks, end sessions or write through dblink. Most functions
of users are declared volatile without doing any of this, so their bodies are read. Objects are matched by their bare
names, at both sides: a doubt keeps a statement from being run.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable
from enum import Flag, auto
from typing import Any, Final

from shardforge.migration.rehearsal import trees
from shardforge.migration.rehearsal.sessions import IDENTITIES, shapes_answers
from shardforge.migration.rehearsal.ties import ORDERED_AGGREGATES, POSITIONAL_FUNCTIONS
from shardforge.migration.servers import Server


class Trait(Flag):
    """A reason not to run a statement, or not to trust a difference."""

    NONE = 0
    EFFECT = auto()
    HIDDEN_EFFECT = auto()
    """The effect is inside a definition. A planner may call a function that claims to be stable."""
    CLOCK = auto()
    CHANCE = auto()
    SERVER = auto()
    """The value describes the server or the session."""
    HIDDEN_TIES = auto()
    """The body of a function may choose among ties."""


_CLOCK: Final = "now clock_timestamp statement_timestamp transaction_timestamp timeofday"
_CHANCE: Final = (
    "random random_normal array_sample array_shuffle tablesample gen_random_uuid gen_random_bytes gen_salt uuidv4"
    " uuidv7 uuid_generate_v1 uuid_generate_v1mc uuid_generate_v4 pgp_sym_encrypt pgp_pub_encrypt"
)
_SERVER: Final = (
    "version current_database current_query session_user inet_client_addr inet_client_port inet_server_addr"
    " inet_server_port txid_current_snapshot ctid xmin xmax cmin cmax tableoid oid regclass regtype format_type"
    " obj_description col_description pg_is_in_recovery pg_relation_size pg_table_size pg_total_relation_size"
)
_KNOWN: Final = {
    **dict.fromkeys(_CLOCK.split(), Trait.CLOCK),
    **dict.fromkeys(_CHANCE.split(), Trait.CHANCE),
    **dict.fromkeys(_SERVER.split(), Trait.SERVER),
    **dict.fromkeys(("txid_current", "pg_current_xact_id"), Trait.EFFECT),
    **dict.fromkeys(("crosstab", "connectby"), Trait.HIDDEN_EFFECT),  # they are stable, and run any text
    "pg_typeof": Trait.NONE,
}
_CHOOSING: Final = frozenset({"limit", "fetch", "distinct", "loop", *ORDERED_AGGREGATES, *POSITIONAL_FUNCTIONS})
_ACTING: Final = frozenset({"execute", "lock", "copy", "load", "checkpoint", "analyze", "reindex", "prepare"})
"""The commands in a body that a read-only transaction allows."""
_WORD: Final = re.compile(r"\w+|[-+*/<>=~!@#%^&|`?]+")
_FUNCTIONS: Final = """
    SELECT proname, provolatile = 'v', nspname = 'pg_catalog' OR lanname IN ('c', 'internal'),
        CASE WHEN nspname <> 'pg_catalog' AND lanname IN ('sql', 'plpgsql') THEN pg_get_functiondef(p.oid) END
    FROM pg_proc p JOIN pg_language l ON l.oid = prolang JOIN pg_namespace n ON n.oid = pronamespace
    WHERE prokind IN ('f', 'p') AND nspname <> 'information_schema'
        AND prorettype NOT IN ('trigger'::regtype, 'tsm_handler'::regtype)
        AND (nspname <> 'pg_catalog' OR provolatile = 'v' OR provolatile = 's' AND proname ~ '^(pg|has)_')"""
_DEFINITIONS: Final = """
    SELECT viewname::text, definition FROM pg_views WHERE schemaname NOT IN ('pg_catalog', 'information_schema')
    UNION ALL SELECT tablename, qual FROM pg_policies
    UNION ALL SELECT oprname, oprcode::text FROM pg_operator WHERE oid >= 16384
    UNION ALL SELECT proname, concat(aggtransfn, ' ', aggfinalfn)
        FROM pg_aggregate JOIN pg_proc p ON p.oid = aggfnoid WHERE p.oid >= 16384
    UNION ALL SELECT typname, pg_get_constraintdef(c.oid) FROM pg_constraint c JOIN pg_type t ON t.oid = contypid
    UNION ALL SELECT typname, castfunc::regproc::text
        FROM pg_cast c JOIN pg_type t ON t.oid = casttarget WHERE c.oid >= 16384"""


def _words(text: str) -> set[str]:
    text = re.sub(r"\bversion\b(?!\()", "", text.lower())  # many columns have that function's name
    return {*_WORD.findall(text), *re.findall(r'"([^"\n]+)"', text), *re.findall(r"\w[\w$]*", text)}


def _of_setting(name: str) -> Trait:
    is_moved = shapes_answers(name.lower()) and name not in IDENTITIES
    return Trait.NONE if is_moved or name in ("server_encoding", "lc_collate", "lc_ctype") else Trait.SERVER


class Traits:
    """The traits of all names in a database."""

    def __init__(self, servers: Iterable[Server]) -> None:
        self._traits = defaultdict(lambda: Trait.NONE, _KNOWN)
        self._users: defaultdict[str, set[str]] = defaultdict(set)
        """For each word, the names whose definitions have it."""
        for server in servers:
            for name, volatile, is_native, body in server.rows(_FUNCTIONS):
                self._function(name.lower(), body, volatile=volatile, is_native=is_native)
            for name, definition in server.rows(_DEFINITIONS):
                self._define(name.lower(), definition or "")
        self._spread()

    def _function(self, name: str, body: str | None, *, volatile: bool, is_native: bool) -> None:
        if body is not None:
            words = self._define(name, body)
            self._traits[name] |= Trait.HIDDEN_EFFECT if words & _ACTING else Trait.NONE
            self._traits[name] |= Trait.HIDDEN_TIES if words & _CHOOSING else Trait.NONE
        elif not is_native:
            self._traits[name] |= Trait.HIDDEN_EFFECT
        elif name not in _KNOWN and (volatile or name.startswith(("pg_", "has_"))):
            self._traits[name] |= Trait.EFFECT if volatile else Trait.SERVER

    def _define(self, name: str, definition: str) -> set[str]:
        words = _words(definition)
        for word in words - {name}:
            self._users[word].add(name)
        return words

    def _spread(self) -> None:
        left = list(self._traits)
        while left:
            name = left.pop()
            passed = self._traits[name] & ~Trait.CLOCK  # a second run at the source shows where the clock is
            if Trait.EFFECT in passed:
                passed |= Trait.HIDDEN_EFFECT
            for user in self._users.get(name, ()):
                if passed not in self._traits[user]:
                    self._traits[user] |= passed
                    left.append(user)

    def of(self, tree: Any) -> Trait:
        """The traits of a statement, or of a part of one."""
        found = Trait.NONE
        for part in trees.parts(tree):
            match part:
                case {"FuncCall": {"args": [first, *_]} as call} if trees.function_name(call) == "current_setting":
                    found |= _of_setting(trees.constant(first) or "")
                case {"VariableShowStmt": {"name": name}}:
                    found |= _of_setting(name)
                case {"funcname": names} | {"names": names} | {"A_Expr": {"name": names}}:
                    found |= self._traits[names[-1]["String"]["sval"].lower()]
                case {"relname": name} if name not in _KNOWN:
                    found |= self._traits[name.lower()]
                case {"fields": [*_, {"String": {"sval": name}}]} | {"indirection": [*_, {"String": {"sval": name}}]}:
                    is_system = name in ("ctid", "xmin", "xmax", "cmin", "cmax", "tableoid")
                    # The column t.f may be a call of f(t).
                    found |= Trait.SERVER if is_system else self._traits[name.lower()] & Trait.HIDDEN_EFFECT
                case {"SQLValueFunction": {"op": name}}:
                    found |= Trait.CLOCK if "TIME" in name or "DATE" in name else Trait.SERVER
                case {"RangeTableSample": _}:
                    found |= Trait.CHANCE
        return found
