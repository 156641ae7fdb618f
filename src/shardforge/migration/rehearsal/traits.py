"""Infers what a statement can do, directly or through the functions, views, policies, operators and types it uses.

A rehearsal uses these *traits* to decide whether a logged statement is safe to replay, and whether its result can be
compared. Known built-in functions have fixed traits, and every other object inherits traits from the names that its
definition mentions.

Even in a read-only transaction, a function can take advisory locks, terminate sessions or write through dblink. Most
user functions are declared volatile without doing any of these, so their bodies are analyzed. Objects are matched by
unqualified name, on both the source and the cluster. When in doubt, a statement is not executed.

A statement runs under SET ROLE in the session of the *operator*, the user who runs the rehearsal. The server lets any
function undo SET ROLE. Code that can change the role is therefore also traced through objects that statements invoke
implicitly, such as indexes, defaults and casts.

Definitions are read only once. Rereading them would not stop a malicious owner: the server looks up a function when it
is called, regardless of the snapshot, so the function can be replaced while a statement runs.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from enum import Flag, auto
from typing import Any, Final, NamedTuple

from shardforge.migration.rehearsal import trees
from shardforge.migration.rehearsal.bodies import Body, key_of, read_body
from shardforge.migration.rehearsal.sessions import IDENTITIES, affects_results
from shardforge.migration.rehearsal.ties import ORDERED_AGGREGATES, POSITIONAL_FUNCTIONS
from shardforge.migration.servers import Server


class Trait(Flag):
    """A reason not to run a statement, or not to trust a difference."""

    NONE = 0
    EFFECT = auto()
    HIDDEN_EFFECT = auto()
    """A side effect inside a definition.

    Even planning is unsafe, as the planner can call a function declared stable.
    """
    CLOCK = auto()
    CHANCE = auto()
    SERVER = auto()
    """The value describes the server or the session."""
    HIDDEN_TIES = auto()
    """The result of a function's body can depend on how ties are broken."""
    ESCAPE = auto()
    """It can change the role, or run code that cannot be analyzed."""


_CLOCK: Final = "now clock_timestamp statement_timestamp transaction_timestamp timeofday"
_RANDOM_FUNCTIONS: Final = (
    "random random_normal array_sample array_shuffle tablesample gen_random_uuid gen_random_bytes gen_salt uuidv4"
    " uuidv7 uuid_generate_v1 uuid_generate_v1mc uuid_generate_v4 pgp_sym_encrypt pgp_pub_encrypt"
)
_SERVER: Final = (
    "version current_database current_query session_user inet_client_addr inet_client_port inet_server_addr"
    " inet_server_port txid_current_snapshot ctid xmin xmax cmin cmax tableoid oid regclass regtype format_type"
    " obj_description col_description pg_is_in_recovery pg_relation_size pg_table_size pg_total_relation_size"
)
_DYNAMIC_SQL_FUNCTIONS: Final = (
    "crosstab crosstab2 crosstab3 crosstab4 connectby xpath_table ts_stat ts_rewrite query_to_xml query_to_xmlschema"
    " query_to_xml_and_xmlschema table_to_xml table_to_xml_and_xmlschema schema_to_xml schema_to_xml_and_xmlschema"
    " database_to_xml database_to_xml_and_xmlschema"
)
"""Functions that execute a query string, or read relations that the statement does not name. Some are stable."""
_KNOWN: Final = {
    **dict.fromkeys(_CLOCK.split(), Trait.CLOCK),
    **dict.fromkeys(_RANDOM_FUNCTIONS.split(), Trait.CHANCE),
    **dict.fromkeys(_SERVER.split(), Trait.SERVER),
    **dict.fromkeys(("txid_current", "pg_current_xact_id"), Trait.EFFECT),
    **dict.fromkeys(_DYNAMIC_SQL_FUNCTIONS.split(), Trait.HIDDEN_EFFECT | Trait.ESCAPE),
    "set_config": Trait.EFFECT | Trait.ESCAPE,
    "pg_settings": Trait.ESCAPE,  # updating it calls set_config, even in a read-only transaction
    "pg_typeof": Trait.NONE,
}
_TIE_SENSITIVE: Final = frozenset({"limit", "fetch", "distinct", "loop", *ORDERED_AGGREGATES, *POSITIONAL_FUNCTIONS})
_SIDE_EFFECT_COMMANDS: Final = frozenset({"lock", "copy", "load", "checkpoint", "analyze", "reindex", "prepare"})
"""The commands with side effects that a read-only transaction still allows in a function body."""
_ALL: Final = ~Trait.NONE
_HIDDEN: Final = Trait.HIDDEN_EFFECT | Trait.ESCAPE
_UNSAFE_SETTINGS: Final = frozenset({*IDENTITIES, "standard_conforming_strings", "transaction_read_only"})
_FUNCTIONS: Final = """
    SELECT proname, provolatile = 'v', nspname = 'pg_catalog' OR lanname IN ('c', 'internal'), lanpltrusted, proconfig,
        prosrc, CASE WHEN nspname <> 'pg_catalog' AND lanname IN ('sql', 'plpgsql') THEN pg_get_functiondef(p.oid) END
    FROM pg_proc p JOIN pg_language l ON l.oid = prolang JOIN pg_namespace n ON n.oid = pronamespace
    WHERE prokind <> 'a' AND nspname <> 'information_schema'
        AND prorettype NOT IN ('trigger'::regtype, 'tsm_handler'::regtype)
        AND (nspname <> 'pg_catalog' OR provolatile = 'v' OR provolatile = 's' AND proname ~ '^(pg|has)_')"""
_DEFINITIONS: Final = """
    SELECT viewname::text, definition FROM pg_views WHERE schemaname NOT IN ('pg_catalog', 'information_schema')
    UNION ALL SELECT tablename, qual FROM pg_policies
    UNION ALL SELECT oprname, oprcode::text FROM pg_operator WHERE oid >= 16384
    UNION ALL SELECT proname,
        concat_ws(' ', aggtransfn, aggfinalfn, aggcombinefn, aggmtransfn, aggminvtransfn, aggmfinalfn)
        FROM pg_aggregate JOIN pg_proc p ON p.oid = aggfnoid WHERE p.oid >= 16384
    UNION ALL SELECT typname, pg_get_constraintdef(c.oid) FROM pg_constraint c JOIN pg_type t ON t.oid = contypid
    UNION ALL SELECT typname, castfunc::regproc::text
        FROM pg_cast c JOIN pg_type t ON t.oid = casttarget WHERE c.oid >= 16384"""
_PLANNED: Final = """
    SELECT relname, definition FROM pg_class JOIN (
        SELECT indrelid, pg_get_indexdef(indexrelid) FROM pg_index WHERE indexprs IS NOT NULL OR indpred IS NOT NULL
        UNION ALL SELECT conrelid, pg_get_constraintdef(oid) FROM pg_constraint WHERE contype = 'c'
        UNION ALL SELECT adrelid, pg_get_expr(adbin, adrelid) FROM pg_attrdef
        UNION ALL SELECT stxrelid, pg_get_statisticsobjdef(oid) FROM pg_statistic_ext
        UNION ALL SELECT partrelid, pg_get_partkeydef(partrelid) FROM pg_partitioned_table
        UNION ALL SELECT polrelid, pg_get_expr(polwithcheck, polrelid) FROM pg_policy
        UNION ALL SELECT ev_class, pg_get_ruledef(oid) FROM pg_rewrite WHERE ev_type <> '1' AND ev_class >= 16384
        UNION ALL SELECT inhparent, inhrelid::regclass::text FROM pg_inherits
    ) parts (relation, definition) ON oid = relation"""
"""The definitions attached to a relation that contain functions the planner can call."""
_IMPLICIT: Final = """
    SELECT 'operator', oprname::text, oprcode::text FROM pg_operator WHERE oid >= 16384
    UNION ALL SELECT 'a cast to', casttarget::regtype::text, castfunc::regproc::text FROM pg_cast WHERE oid >= 16384
    UNION ALL SELECT 'range', rngtypid::regtype::text, rngsubdiff::text FROM pg_range WHERE rngtypid >= 16384
    UNION ALL SELECT 'the default of', oid::regtype::text, typdefault FROM pg_type WHERE typdefault IS NOT NULL
    UNION ALL SELECT 'domain', contypid::regtype::text, pg_get_constraintdef(oid)
        FROM pg_constraint WHERE contypid >= 16384"""
"""Code that any statement can invoke implicitly. A domain's check runs even while a constant is being parsed."""


def _setting_traits(name: str) -> Trait:
    is_moved = affects_results(name.lower()) and name not in IDENTITIES
    return Trait.NONE if is_moved or name in ("server_encoding", "lc_collate", "lc_ctype") else Trait.SERVER


class _Function(NamedTuple):
    """A row of `_FUNCTIONS`, without the name."""

    is_volatile: bool
    is_native: bool
    is_trusted: bool
    settings: list[str] | None
    source: str | None
    definition: str | None


class Traits:
    """The traits of all names in a database."""

    def __init__(self, servers: Iterable[Server]) -> None:
        self._traits = defaultdict(lambda: Trait.NONE, _KNOWN)
        self._users: defaultdict[str, set[tuple[str, Trait]]] = defaultdict(set)
        """For each name, the objects whose definitions mention it, each with the mask of traits that it inherits."""
        implicit = []
        for server in servers:
            for name, *row in server.rows(_FUNCTIONS):
                self._function(key_of(name), _Function(*row))
            for query, passed in ((_DEFINITIONS, _ALL), (_PLANNED, Trait.ESCAPE)):
                for name, definition in server.rows(query):
                    self._define(key_of(name), read_body(definition or ""), passed)
            implicit += server.rows(_IMPLICIT)
        self._spread()
        self._escaping = self._side_effect_domain = ""
        for kind, name, definition in implicit:
            found = [self._traits[one] for one in read_body(definition or "").names]
            if any(Trait.ESCAPE in one for one in found):
                self._escaping = f"{kind} {name}"
            if kind == "domain" and any(one & (Trait.EFFECT | Trait.HIDDEN_EFFECT) for one in found):
                self._side_effect_domain = f"{kind} {name}"

    def _function(self, name: str, function: _Function) -> None:
        found = Trait.NONE
        if function.definition is not None:
            for body in map(read_body, (function.definition, function.source or "")):
                self._define(name, body, _ALL)
                found |= _HIDDEN if body.is_opaque else Trait.NONE
                found |= Trait.HIDDEN_EFFECT if body.keywords & _SIDE_EFFECT_COMMANDS else Trait.NONE
                found |= Trait.HIDDEN_TIES if body.names & _TIE_SENSITIVE else Trait.NONE
        elif not function.is_native:  # only a superuser can write in an untrusted language
            found = _HIDDEN if function.is_trusted else Trait.HIDDEN_EFFECT
        elif name not in _KNOWN and (function.is_volatile or name.startswith(("pg_", "has_"))):
            found = Trait.EFFECT if function.is_volatile else Trait.SERVER
        if any(setting.partition("=")[0].lower() in _UNSAFE_SETTINGS for setting in function.settings or ()):
            found |= _HIDDEN
        self._traits[name] |= found

    def _define(self, name: str, body: Body, mask: Trait) -> None:
        for used in body.names - {name}:
            is_column = used == "version" and used not in body.called  # `version` is also a common column name
            self._users[used].add((name, mask & _HIDDEN if is_column else mask))

    def _spread(self) -> None:
        pending = list(self._traits)
        while pending:
            name = pending.pop()
            # CLOCK is not inherited, because a second run on the source reveals which columns depend on the clock.
            own = self._traits[name] & ~Trait.CLOCK
            for user, mask in self._users.get(name, ()):
                inherited = own & mask
                if inherited & (Trait.EFFECT | Trait.ESCAPE):
                    inherited |= Trait.HIDDEN_EFFECT
                if inherited not in self._traits[user]:
                    self._traits[user] |= inherited
                    pending.append(user)

    def trap(self, *, as_operator: bool) -> str:
        """Return an object through which any statement could act with the operator's privileges, or "".

        `as_operator` means that the statement is parsed without SET ROLE.
        """
        return self._escaping or (self._side_effect_domain if as_operator else "")

    def _column_traits(self, name: str) -> Trait:
        hidden = self._traits[key_of(name)] & Trait.HIDDEN_EFFECT  # the column reference t.f can be a call of f(t)
        return hidden | Trait.SERVER if name in ("ctid", "xmin", "xmax", "cmin", "cmax", "tableoid") else hidden

    def of(self, tree: Any) -> Trait:
        """The traits of a statement, or of a part of one."""
        found = Trait.NONE
        for part in trees.parts(tree):
            match part:
                case {"FuncCall": {"args": [first, *_]} as call} if trees.function_name(call) == "current_setting":
                    found |= _setting_traits(trees.constant(first) or "")
                case {"VariableShowStmt": {"name": name}}:
                    found |= _setting_traits(name)
                case {"funcname": names} | {"names": names} | {"A_Expr": {"name": names}}:
                    found |= self._traits[key_of(names[-1]["String"]["sval"])]
                case {"relname": name}:
                    found |= self._traits[key_of(name)] & (_HIDDEN if name in _KNOWN else _ALL)
                case {"fields": [*_, {"String": {"sval": name}}]}:
                    found |= self._column_traits(name)
                case {"indirection": steps}:
                    for name in (step["String"]["sval"] for step in steps if "String" in step):
                        found |= self._column_traits(name)
                case {"SQLValueFunction": {"op": name}}:
                    found |= Trait.CLOCK if "TIME" in name or "DATE" in name else Trait.SERVER
                case {"RangeTableSample": _}:
                    found |= Trait.CHANCE
        return found
