"""Catalog information functions: name lookup, definitions, descriptions, visibility, sizes and privileges.

Most of them only forward their arguments to `context.catalog` (`host.CatalogLookups`).

Source: PostgreSQL 15, chapter 9.26 of the manual and src/backend/utils/adt/{ruleutils,regproc,acl}.c.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from shardforge.encoding.storedtypes import ROW_OIDS
from shardforge.errors import QueryError
from shardforge.sql import pgdata
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.host import CatalogLookups, Sizes
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.registry import UNNAMED, find_type
from shardforge.sql.types.textsearch_names import TEMPLATES, UNACCENT
from shardforge.sql.types.values import Array
from shardforge.versions import OLDEST, ClusterVersion


def _forward(
    method: Callable[[CatalogLookups], Callable[..., object]], *sources: str, since: ClusterVersion = OLDEST
) -> None:
    """Register functions that forward their arguments to a catalog method."""

    def ask(context: EvalContext, *args: object) -> object:
        return method(context.catalog)(*args)

    implements(*sources, context=True, since=since)(ask)


# ---------------------------------------------------------------- names to oids


_forward(lambda catalog: catalog.regclass_in, "text_regclass")


_ABSENT = ("42P01", "42704", "42883", "3F000", "42725")


def _or_null(method: Callable[[CatalogLookups], Callable[[str], int]]) -> Callable[[EvalContext, str], int | None]:
    """Wrap a catalog lookup method so that it returns NULL instead of raising if the name is not found."""

    def look_up(context: EvalContext, name: str) -> int | None:
        try:
            return method(context.catalog)(name)
        except QueryError as error:
            if error.sqlstate in _ABSENT:
                return None
            raise

    return look_up


to_regtype = implements("to_regtype", context=True)(_or_null(lambda catalog: catalog.regtype_in))
implements("to_regclass", context=True)(_or_null(lambda catalog: catalog.regclass_in))
implements("to_regnamespace", context=True)(_or_null(lambda catalog: catalog.regnamespace_in))
implements("to_regrole", context=True)(_or_null(lambda catalog: catalog.regrole_in))
implements("to_regproc", context=True)(_or_null(lambda catalog: catalog.regproc_in))
implements("to_regprocedure", context=True)(_or_null(lambda catalog: catalog.regprocedure_in))
implements("to_regoper", context=True)(_or_null(lambda catalog: catalog.regoper_in))
implements("to_regoperator", context=True)(_or_null(lambda catalog: catalog.regoperator_in))
implements("to_regcollation", context=True)(_or_null(lambda catalog: catalog.regcollation_in))


@implements("to_regtypemod", context=True)
def to_regtypemod(context: EvalContext, name: str) -> int | None:
    """Return the type modifier in a type name: -1 if it has none, or NULL if the type does not exist."""
    return None if to_regtype(context, name) is None else context.catalog.named_type(name).modifier


@implements("pg_basetype", context=True)
def pg_basetype(context: EvalContext, oid: int) -> int | None:
    """Return the base type of a domain, through any nesting. NULL if the type does not exist."""
    domain = context.catalog.snapshot.domain_by_id(oid)
    if domain is not None and domain.id == oid:
        return domain.type_oid
    return oid if oid and context.catalog.format_type(oid, None) != UNNAMED else None


# ---------------------------------------------------------------- visibility


_forward(lambda catalog: catalog.table_is_visible, "pg_table_is_visible")


@implements("pg_type_is_visible", context=True)
def pg_type_is_visible(context: EvalContext, oid: int) -> bool | None:
    """Whether the unqualified name resolves to this type. A row type is visible if its relation is."""
    if find_type(oid) is not None and oid < ROW_OIDS.start and oid not in pgdata.EXTENSION_OIDS:
        return True
    return context.catalog.type_is_visible(oid)


implements("pg_operator_is_visible")(lambda oid: True if pgdata.operator_by_oid(oid) else None)
implements("pg_conversion_is_visible", "pg_ts_parser_is_visible")(lambda oid: True)


@implements("pg_opclass_is_visible", "pg_opfamily_is_visible", context=True)
def class_is_visible(context: EvalContext, oid: int) -> bool | None:
    """Whether the unqualified name resolves to this operator class or family. Always true if an extension owns it."""
    return oid in pgdata.EXTENSION_OIDS or context.catalog.object_is_visible(oid)


_forward(lambda catalog: catalog.object_is_visible, "pg_collation_is_visible", "pg_statistics_obj_is_visible")
_forward(lambda catalog: catalog.object_is_visible, "pg_ts_config_is_visible", "pg_ts_dict_is_visible")


@implements("pg_ts_template_is_visible", context=True)
def template_is_visible(context: EvalContext, oid: int) -> bool | None:
    """Whether the unqualified name resolves to this text search template.

    The template of extension unaccent is visible if that extension's dictionary is.
    """
    if oid not in TEMPLATES.values():
        return None
    return True if oid != TEMPLATES["unaccent"] else context.catalog.object_is_visible(UNACCENT)


# ---------------------------------------------------------------- definitions


_forward(lambda catalog: catalog.get_expr, "pg_get_expr", "pg_get_expr_ext")
_forward(lambda catalog: catalog.get_constraintdef, "pg_get_constraintdef", "pg_get_constraintdef_ext")
_forward(lambda catalog: catalog.get_indexdef, "pg_get_indexdef", "pg_get_indexdef_ext")
_forward(lambda catalog: catalog.get_viewdef, "pg_get_viewdef", "pg_get_viewdef_ext")
_forward(lambda catalog: catalog.get_userbyid, "pg_get_userbyid")
_forward(lambda catalog: catalog.get_triggerdef, "pg_get_triggerdef", "pg_get_triggerdef_ext")
_forward(lambda catalog: catalog.get_ruledef, "pg_get_ruledef", "pg_get_ruledef_ext")
_forward(lambda catalog: catalog.get_serial_sequence, "pg_get_serial_sequence")
_forward(lambda catalog: catalog.row_security_active, "row_security_active")


@implements("row_security_active_name", context=True)
def row_security_active_name(context: EvalContext, name: str) -> bool:
    """Whether a table's row security policies apply to the current user."""
    return context.catalog.row_security_active(context.catalog.regclass_in(name))


@implements("pg_get_viewdef_name", "pg_get_viewdef_name_ext", context=True)
def viewdef_by_name(context: EvalContext, name: str, pretty: bool = False) -> str | None:
    """The query of the view with this name."""
    return context.catalog.get_viewdef(context.catalog.regclass_in(name), pretty)


@implements("pg_get_viewdef_wrap", context=True)
def viewdef_wrapped(context: EvalContext, oid: int, columns: int) -> str | None:
    """A view's query, with its lists wrapped at a width."""
    return context.catalog.get_viewdef(oid, True, columns)


@implements("pg_get_statisticsobjdef", context=True)
def pg_get_statisticsobjdef(context: EvalContext, oid: int) -> str | None:
    """Return the CREATE STATISTICS statement of an extended statistics object."""
    found = context.catalog.get_statisticsdef(oid)
    return None if found is None else found[0]


@implements("pg_get_statisticsobjdef_columns", context=True)
def pg_get_statisticsobjdef_columns(context: EvalContext, oid: int) -> str | None:
    """The columns and expressions that extended statistics cover."""
    found = context.catalog.get_statisticsdef(oid)
    return None if found is None else found[1]


@implements("pg_get_statisticsobjdef_expressions", context=True)
def pg_get_statisticsobjdef_expressions(context: EvalContext, oid: int) -> Array | None:
    """The expressions that extended statistics cover."""
    found = context.catalog.get_statisticsdef(oid)
    return Array(found[2]) if found is not None and found[2] else None


_forward(lambda catalog: catalog.relation_is_publishable, "pg_relation_is_publishable")
_forward(lambda catalog: catalog.replica_identity_index, "pg_get_replica_identity_index")
_forward(lambda catalog: catalog.publication_tables, "pg_get_publication_tables")
_forward(lambda catalog: catalog.tables_of_publications, "pg_get_publication_tables_16")
_forward(lambda catalog: catalog.get_partkeydef, "pg_get_partkeydef")
_forward(lambda catalog: catalog.get_partition_constraintdef, "pg_get_partition_constraintdef")
_forward(lambda catalog: catalog.partition_ancestors, "pg_partition_ancestors")
_forward(lambda catalog: catalog.partition_tree, "pg_partition_tree")


@implements("pg_partition_root", context=True)
def pg_partition_root(context: EvalContext, oid: int) -> int | None:
    """The root table or index of a partition's tree."""
    return next(reversed(list(context.catalog.partition_ancestors(oid))), None)


@implements("pg_options_to_table")
def pg_options_to_table(options: Array) -> Iterator[tuple[str, str | None]]:
    """Split reloptions and similar option arrays into names and values."""
    for option in filter(None, options.elements):
        name, equals, value = option.partition("=")
        yield name, value if equals else None


# ---------------------------------------------------------------- descriptions


_forward(lambda catalog: catalog.obj_description, "obj_description(oid,name)", "obj_description(oid)")
_forward(lambda catalog: catalog.col_description, "col_description(oid,integer)")
_forward(lambda catalog: catalog.shobj_description, "shobj_description(oid,name)")
_forward(lambda catalog: catalog.describe_object, "pg_describe_object")
_forward(lambda catalog: catalog.identify_object, "pg_identify_object", since=ClusterVersion.V0_7)
_forward(lambda catalog: catalog.identify_as_address, "pg_identify_object_as_address", since=ClusterVersion.V0_7)

# ---------------------------------------------------------------- sizes


def _size(method: Callable[[Sizes], Callable[[Any], int | None]], *sources: str) -> None:
    """Register functions that return the size of an object, given its oid or name."""

    def ask(context: EvalContext, which: int | str) -> int | None:
        return method(context.session.instance.sizes(context.catalog.snapshot))(which)

    implements(*sources, context=True)(ask)


_size(lambda sizes: sizes.relation, "pg_relation_size(regclass)", "pg_table_size")
_size(lambda sizes: sizes.indexes, "pg_indexes_size")
_size(lambda sizes: sizes.total, "pg_total_relation_size")
_size(lambda sizes: sizes.database, "pg_database_size_oid", "pg_database_size_name")
_size(lambda sizes: sizes.tablespace, "pg_tablespace_size_oid", "pg_tablespace_size_name")


@implements("pg_relation_size", context=True)
def pg_relation_size_fork(context: EvalContext, oid: int, fork: str) -> int | None:
    """Return the size of one fork of a relation. All forks except the main one are empty."""
    if fork == "main":
        return context.session.instance.sizes(context.catalog.snapshot).relation(oid)
    if fork in ("fsm", "vm", "init"):
        return 0
    raise QueryError("invalid fork name", "22023", hint='Valid fork names are "main", "fsm", "vm", and "init".')


# ---------------------------------------------------------------- privileges


def _privilege(kind: str, *, with_role: bool) -> Callable[..., bool | None]:
    """has_..._privilege([role,] object, [column,] rights)."""

    def check(context: EvalContext, *args: Any) -> bool | None:
        role, (found, *column, text) = (args[0], args[1:]) if with_role else (context.settings.user, args)
        return context.catalog.has_privilege(kind, role, found, column[0] if column else None, text)

    return check


_KINDS = ("table", "sequence", "any_column", "schema", "database", "function", "language", "type", "tablespace")
for _kind in (*_KINDS, "server", "foreign_data_wrapper"):
    for _suffix in ("name", "id"):
        implements(f"has_{_kind}_privilege_{_suffix}", context=True)(_privilege(_kind, with_role=False))
        for _role in ("name", "id"):
            _source = f"has_{_kind}_privilege_{_role}_{_suffix}"
            implements(_source, context=True)(_privilege(_kind, with_role=True))
implements("has_parameter_privilege_name", context=True)(_privilege("parameter", with_role=False))
for _role in ("name", "id"):
    implements(f"has_parameter_privilege_{_role}_name", context=True)(_privilege("parameter", with_role=True))
for _suffix in ("name_name", "name_attnum", "id_name", "id_attnum"):
    implements(f"has_column_privilege_{_suffix}", context=True)(_privilege("column", with_role=False))
    for _role in ("name", "id"):
        implements(f"has_column_privilege_{_role}_{_suffix}", context=True)(_privilege("column", with_role=True))


@implements("pg_has_role_name", "pg_has_role_id", context=True)
def pg_has_role(context: EvalContext, role: str | int, text: str) -> bool | None:
    """Whether the current user is a member of a role, or has its privileges."""
    return context.catalog.has_role(context.settings.user, role, text)


@implements(*(f"pg_has_role_{a}_{b}" for a in ("name", "id") for b in ("name", "id")), context=True)
def pg_has_role_of(context: EvalContext, user: str | int, role: str | int, text: str) -> bool | None:
    """Whether a role is a member of another, or has its privileges."""
    return context.catalog.has_role(user, role, text)
