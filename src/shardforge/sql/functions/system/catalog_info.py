"""Functions about the catalog's objects: names to oids, definitions, descriptions, visibility, sizes, privileges.

`context.catalog` answers, by these methods (oids are ints; None means SQL's NULL):
regclass_in(text), regclass_out(oid) and the same for regtype, regnamespace, regrole, regproc; table_is_visible(oid);
get_expr(text, relation, pretty); get_constraintdef(oid, pretty); get_indexdef(oid, column, pretty);
get_viewdef(oid, pretty, width); get_userbyid(oid); get_serial_sequence(table, column); obj_description(oid, catalog);
col_description(oid, column); shobj_description(oid, catalog); current_schemas(implicit);
nextval(oid), currval(oid), lastval(), setval(oid, value, called). `context.session.instance.sizes` measures.
has_privilege(kind, role, object, column, rights), has_role(role, other, rights).
Source: PostgreSQL 15, chapter 9.26 of the manual and src/backend/utils/adt/{ruleutils,regproc,acl}.c.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from shardforge.encoding.storedtypes import ENUM_OIDS
from shardforge.errors import QueryError
from shardforge.sql import pgdata
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.registry import UNNAMED, find_type
from shardforge.sql.types.textsearch_names import TEMPLATES, UNACCENT
from shardforge.sql.types.values import Array

# ---------------------------------------------------------------- names to oids


@implements("text_regclass", context=True)
def text_regclass(context: EvalContext, name: str) -> int:
    """A relation's oid; 42P01 when there is none."""
    return int(context.catalog.regclass_in(name))


_ABSENT = ("42P01", "42704", "42883", "3F000", "42725")


def _or_null(method: str) -> Callable[[EvalContext, str], int | None]:
    def look_up(context: EvalContext, name: str) -> int | None:
        try:
            return int(getattr(context.catalog, method)(name))
        except QueryError as error:
            if error.sqlstate in _ABSENT:
                return None
            raise

    return look_up


for _kind in (
    "regclass",
    "regtype",
    "regnamespace",
    "regrole",
    "regproc",
    "regprocedure",
    "regoper",
    "regoperator",
    "regcollation",
):
    implements(f"to_{_kind}", context=True)(_or_null(f"{_kind}_in"))


@implements("to_regtypemod", context=True)
def to_regtypemod(context: EvalContext, name: str) -> int | None:
    """The modifier in a type's name; -1 for none, and NULL if there is no such type."""
    return None if _or_null("regtype_in")(context, name) is None else context.catalog.named_types.find(name).modifier


@implements("pg_basetype", context=True)
def pg_basetype(context: EvalContext, oid: int) -> int | None:
    """The type below all domains; NULL if there is no such type."""
    domain = context.catalog.snapshot.domain_by_id(oid)
    if domain is not None and domain.id == oid:
        return int(domain.type_oid)
    return oid if oid and context.catalog.format_type(oid, None) != UNNAMED else None


# ---------------------------------------------------------------- visibility


@implements("pg_table_is_visible", context=True)
def pg_table_is_visible(context: EvalContext, oid: int) -> bool | None:
    """Whether the bare name finds this relation."""
    answer: bool | None = context.catalog.table_is_visible(oid)
    return answer


@implements("pg_type_is_visible", context=True)
def pg_type_is_visible(context: EvalContext, oid: int) -> bool | None:
    """Whether the bare name finds this type; a row type is as visible as its relation."""
    if find_type(oid) is not None and oid < ENUM_OIDS.start and oid not in pgdata.EXTENSION_OIDS:
        return True
    answer = getattr(context.catalog, "type_is_visible", None)
    return None if answer is None else answer(oid)


implements("pg_operator_is_visible")(lambda oid: True if pgdata.operator_by_oid(oid) else None)
implements(
    "pg_opclass_is_visible",
    "pg_opfamily_is_visible",
    "pg_conversion_is_visible",
    "pg_ts_parser_is_visible",
)(lambda oid: True)


@implements(
    "pg_collation_is_visible",
    "pg_statistics_obj_is_visible",
    "pg_ts_config_is_visible",
    "pg_ts_dict_is_visible",
    context=True,
)
def search_object_is_visible(context: EvalContext, oid: int) -> bool | None:
    """Whether the bare name finds this collation, or configuration or dictionary of text search."""
    answer: bool | None = context.catalog.object_is_visible(oid)
    return answer


@implements("pg_ts_template_is_visible", context=True)
def template_is_visible(context: EvalContext, oid: int) -> bool | None:
    """Whether the bare name finds this template; that of an extension is where its dictionary is."""
    if oid not in TEMPLATES.values():
        return None
    return True if oid != TEMPLATES["unaccent"] else search_object_is_visible(context, UNACCENT)


# ---------------------------------------------------------------- definitions


def _from_catalog(method: str, *extra: Any) -> Callable[..., Any]:
    """Ask the catalog's method with the arguments, then `extra` for what the call leaves out."""

    def ask(context: EvalContext, *args: Any) -> Any:
        return getattr(context.catalog, method)(*args, *extra)

    return ask


def _register(source: str, method: str, *extra: Any) -> None:
    implements(source, context=True)(_from_catalog(method, *extra))


_register("pg_get_expr", "get_expr", False)
_register("pg_get_expr_ext", "get_expr")
_register("pg_get_constraintdef", "get_constraintdef", False)
_register("pg_get_constraintdef_ext", "get_constraintdef")
_register("pg_get_indexdef", "get_indexdef", 0, False)
_register("pg_get_indexdef_ext", "get_indexdef")
_register("pg_get_viewdef", "get_viewdef", False)
_register("pg_get_viewdef_ext", "get_viewdef")
_register("pg_get_userbyid", "get_userbyid")
_register("pg_get_triggerdef", "get_triggerdef", False)
_register("pg_get_triggerdef_ext", "get_triggerdef")
_register("pg_get_ruledef", "get_ruledef", False)
_register("pg_get_ruledef_ext", "get_ruledef")
_register("pg_get_serial_sequence", "get_serial_sequence")


_register("row_security_active", "row_security_active")


@implements("row_security_active_name", context=True)
def row_security_active_name(context: EvalContext, name: str) -> Any:
    """Whether the policies of a table hold for the current user."""
    return context.catalog.row_security_active(context.catalog.regclass_in(name))


def _viewdef_by_name(context: EvalContext, name: str, pretty: bool = False) -> Any:
    return context.catalog.get_viewdef(context.catalog.regclass_in(name), pretty)


implements("pg_get_viewdef_name", "pg_get_viewdef_name_ext", context=True)(_viewdef_by_name)
implements("pg_get_viewdef_wrap", context=True)(
    lambda context, oid, columns: context.catalog.get_viewdef(oid, True, columns)
)


@implements("pg_get_statisticsobjdef", context=True)
def pg_get_statisticsobjdef(context: EvalContext, oid: int) -> str | None:
    """CREATE STATISTICS as a statement."""
    found = context.catalog.get_statisticsdef(oid)
    return None if found is None else found[0]


@implements("pg_get_statisticsobjdef_columns", context=True)
def pg_get_statisticsobjdef_columns(context: EvalContext, oid: int) -> str | None:
    """The columns and expressions that extended statistics cover."""
    found = context.catalog.get_statisticsdef(oid)
    return None if found is None else found[1]


@implements("pg_get_statisticsobjdef_expressions", context=True)
def pg_get_statisticsobjdef_expressions(context: EvalContext, oid: int) -> Array | None:
    """The expressions among it."""
    found = context.catalog.get_statisticsdef(oid)
    return Array(found[2]) if found is not None and found[2] else None


_register("pg_relation_is_publishable", "relation_is_publishable")
_register("pg_get_replica_identity_index", "replica_identity_index")
_register("pg_get_publication_tables", "publication_tables")
_register("pg_get_publication_tables_16", "tables_of_publications")
_register("pg_get_partkeydef", "get_partkeydef")
_register("pg_get_partition_constraintdef", "get_partition_constraintdef")
_register("pg_partition_ancestors", "partition_ancestors")
_register("pg_partition_tree", "partition_tree")


@implements("pg_partition_root", context=True)
def pg_partition_root(context: EvalContext, oid: int) -> int | None:
    """The outermost table or index that a partition is a part of."""
    return next(reversed(list(context.catalog.partition_ancestors(oid))), None)


@implements("pg_options_to_table")
def pg_options_to_table(options: Array) -> Iterator[tuple[str, str | None]]:
    """The names and values of reloptions and their kin."""
    for option in filter(None, options.elements):
        name, equals, value = option.partition("=")
        yield name, value if equals else None


# ---------------------------------------------------------------- descriptions


_register("obj_description(oid,name)", "obj_description")
_register("obj_description(oid)", "obj_description", None)
_register("col_description(oid,integer)", "col_description")
_register("shobj_description(oid,name)", "shobj_description")
_register("pg_describe_object", "describe_object")

# ---------------------------------------------------------------- sequences


@implements("nextval_oid", context=True)
def nextval(context: EvalContext, oid: int) -> int:
    """The next value of a sequence."""
    value: int = context.catalog.nextval(oid)
    return value


@implements("setval_oid", "setval3_oid", context=True)
def setval(context: EvalContext, oid: int, value: int, called: bool = True) -> int:
    """Set the position of a sequence."""
    context.catalog.setval(oid, value, called)
    return value


@implements("currval_oid", context=True)
def currval(context: EvalContext, oid: int) -> int:
    """The last value of a sequence here."""
    value: int = context.catalog.currval(oid)
    return value


@implements("lastval", context=True)
def lastval(context: EvalContext) -> int:
    """The last value of any sequence here."""
    value: int = context.catalog.lastval()
    return value


# ---------------------------------------------------------------- sizes


def _size_function(source: str, method: str) -> None:
    def ask(context: EvalContext, which: Any) -> int | None:
        size: int | None = getattr(context.session.instance.sizes(context.catalog.snapshot), method)(which)
        return size

    implements(source, context=True)(ask)


_size_function("pg_relation_size(regclass)", "relation")
_size_function("pg_table_size", "relation")
_size_function("pg_indexes_size", "indexes")
_size_function("pg_total_relation_size", "total")
_size_function("pg_database_size_oid", "database")
_size_function("pg_database_size_name", "database")
_size_function("pg_tablespace_size_oid", "tablespace")
_size_function("pg_tablespace_size_name", "tablespace")


@implements("pg_stat_get_numscans", context=True)
def pg_stat_get_numscans(context: EvalContext, oid: int) -> int:
    """How often a table was scanned, or an index used."""
    scans: int = context.session.instance.usage.of(oid).scans
    return scans


@implements("pg_relation_size", context=True)
def pg_relation_size_fork(context: EvalContext, oid: int, fork: str) -> int | None:
    """Only the main fork holds anything."""
    if fork == "main":
        size: int | None = context.session.instance.sizes(context.catalog.snapshot).relation(oid)
        return size
    if fork in ("fsm", "vm", "init"):
        return 0
    raise QueryError("invalid fork name", "22023", hint='Valid fork names are "main", "fsm", "vm", and "init".')


# ---------------------------------------------------------------- privileges


def _privilege(kind: str, *, with_role: bool) -> Callable[..., bool | None]:
    """has_..._privilege([role,] object, [column,] rights)."""

    def check(context: EvalContext, *args: Any) -> bool | None:
        role, (found, *column, text) = (args[0], args[1:]) if with_role else (context.session.settings.user, args)
        answer: bool | None = context.catalog.has_privilege(kind, role, found, column[0] if column else None, text)
        return answer

    return check


_KINDS = ("table", "sequence", "any_column", "schema", "database", "function", "language", "type", "tablespace")
for _kind in _KINDS:
    for _suffix in ("name", "id"):
        implements(f"has_{_kind}_privilege_{_suffix}", context=True)(_privilege(_kind, with_role=False))
        for _role in ("name", "id"):
            _source = f"has_{_kind}_privilege_{_role}_{_suffix}"
            implements(_source, context=True)(_privilege(_kind, with_role=True))
for _suffix in ("name_name", "name_attnum", "id_name", "id_attnum"):
    implements(f"has_column_privilege_{_suffix}", context=True)(_privilege("column", with_role=False))
    for _role in ("name", "id"):
        implements(f"has_column_privilege_{_role}_{_suffix}", context=True)(_privilege("column", with_role=True))


@implements("pg_has_role_name", "pg_has_role_id", context=True)
def pg_has_role(context: EvalContext, role: str | int, text: str) -> bool | None:
    """Whether the current user is a member of a role, or has its rights."""
    answer: bool | None = context.catalog.has_role(context.session.settings.user, role, text)
    return answer


@implements(*(f"pg_has_role_{a}_{b}" for a in ("name", "id") for b in ("name", "id")), context=True)
def pg_has_role_of(context: EvalContext, user: str | int, role: str | int, text: str) -> bool | None:
    """Whether a role is a member of another, or has its rights."""
    answer: bool | None = context.catalog.has_role(user, role, text)
    return answer
