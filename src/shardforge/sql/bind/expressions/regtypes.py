"""Resolves literals of the reg* types (names of tables, types, functions and so on) to oids at bind time.

Source: PostgreSQL 15, src/backend/utils/adt/regproc.c.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Any, Final

from shardforge.encoding.letters import BLANKS, ascii_lower
from shardforge.encoding.storedtypes import is_composite
from shardforge.errors import QueryError, abridged
from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import Pile, frozen
from shardforge.scheduler.yielding import yield_point
from shardforge.sql import pgdata
from shardforge.sql.bind.routines import declared_row, user_operators
from shardforge.sql.bind.scope import Scope, Shared
from shardforge.sql.catalog.collations import collation_oid
from shardforge.sql.catalog.named_objects import Collation, NamedObject, SearchConfiguration, SearchDictionary
from shardforge.sql.catalog.object_names import object_named
from shardforge.sql.catalog.privileges import access_of
from shardforge.sql.catalog.snapshot import real_schema_name
from shardforge.sql.catalog.typenames import catalog_row_type
from shardforge.sql.functions.host import SESSIONLESS
from shardforge.sql.parse import parse_type_name
from shardforge.sql.types import oids
from shardforge.sql.types.integers import parse_numeric_oid
from shardforge.sql.types.textsearch_names import configuration_named, dictionary_named
from shardforge.sql.types.tokens import quoted_name, skip_blanks

_BARE: Final = re.compile(r"[^.\s]*+", re.ASCII)


def split_name(text: str) -> list[str]:
    """Split a possibly qualified, possibly quoted name into its parts. Raises: 42602 for invalid syntax.

    A huge part cannot name anything. It is truncated, because each lookup would hash it and each error would copy it.
    """
    parts: list[str] = Pile()
    i = skip_blanks(text, 0)
    while True:
        yield_point()
        if i < len(text) and text[i] == '"':
            part, i = quoted_name(text, i)
        else:
            start, i = i, sliced.run_end(_BARE, text, i)
            part = sliced.changed(text[start:i], ascii_lower)
        if not part:
            raise QueryError("invalid name syntax", "42602")
        parts.append(abridged(part))
        i = skip_blanks(text, i)
        if i == len(text):
            return parts
        if text[i] != ".":
            raise QueryError("invalid name syntax", "42602")
        i += 1
        i = skip_blanks(text, i)


def _dotted(parts: list[str]) -> str:
    return abridged(sliced.enclosed("", parts, ".", ""))


def require_usage(shared: Shared, parts: Sequence[str]) -> None:
    """Raises: 42501 unless the current user has USAGE on the schema of a qualified name.

    The requirement is also recorded, because other roles can run the plan.
    """
    schema = shared.use_schema(parts)
    if schema is not None and shared.env.settings is not SESSIONLESS:
        access = access_of(shared.catalog, shared.env.settings.acting_role(shared.catalog))
        if access is not None:
            access.require(schema, "U")


def _relation(shared: Shared, text: str) -> int:
    parts = split_name(text)
    if len(parts) == 3:
        if parts[0] != shared.catalog.database.name:
            raise QueryError(f'cross-database references are not implemented: "{_dotted(parts)}"', "0A000")
        parts = parts[1:]
    if len(parts) > 3:
        raise QueryError(f"improper relation name (too many dotted names): {_dotted(parts)}", "42601")
    require_usage(shared, parts)
    schema = parts[0] if len(parts) == 2 else None
    found = shared.catalog.relation(schema, parts[-1], shared.env.search_path)
    if found is not None:
        return found.id
    composite = shared.catalog.user_type(schema, parts[-1], shared.env.search_path)
    if not is_composite(composite):
        raise QueryError(f'relation "{_dotted(parts)}" does not exist', "42P01")
    return composite  # its pg_class row has the type's oid


def _type(shared: Shared, text: str) -> int:
    from shardforge.sql.bind.typenames import written_type

    node = parse_type_name(text)
    names = [part["String"]["sval"] for part in node["names"]]
    require_usage(shared, names)
    shared.silent += 1
    try:
        found = written_type(shared, node)
        return found.domain or found.oid
    except QueryError as error:
        if error.sqlstate != "42704" or shared.catalog is None:
            raise
        # The row type of a catalog table has a name and an oid, though no value can be cast to it.
        oid = catalog_row_type(shared.catalog, names, shared.env.search_path, array="arrayBounds" in node)
        if not oid:
            raise
        return oid
    finally:
        shared.silent -= 1


def _functions(shared: Shared, parts: list[str]) -> list[pgdata.ProcRow]:
    """The functions of this name in the first schema on the search path that has any."""
    catalog: Any = shared.catalog  # stored text can be bound without a catalog
    path = (
        [real_schema_name(parts[-2], shared.env.search_path)]
        if len(parts) > 1
        else ["pg_catalog", *shared.env.search_path]
    )
    if len(parts) > 1:
        _check_schema(shared, parts[-2])
        require_usage(shared, parts)
    for entry in path:
        if entry == "pg_catalog" or catalog is None:
            found = list(pgdata.procs_named(parts[-1]))
        else:
            schema = catalog.schema_by_name(entry)
            own = catalog.routines.named(parts[-1])
            found = [known.row for known in own if schema is not None and known.routine.schema_id == schema.id]
            found += pgdata.procs_named(parts[-1], catalog.sources((entry,)))
        if found:
            return found
    return []


def _newer_functions(shared: Shared, parts: list[str]) -> list[pgdata.ProcRow]:
    """The functions of this name that were added in PostgreSQL 16 to 18, and exist in the database's reported version.

    The version matters because applications use `to_regproc` to decide whether to define their own.
    """
    catalog: Any = shared.catalog  # stored text can be bound without a catalog
    rows = pgdata.newer_procs_named(parts[-1]) if parts[-2:-1] in ([], ["pg_catalog"]) else ()
    is_stored = catalog is None or shared.silent
    return [row for row in rows if is_stored or pgdata.exists_in(row.oid, catalog.database.postgresql_version)]


def _only_function(shared: Shared, text: str) -> pgdata.ProcRow:
    parts = split_name(text)
    found = _functions(shared, parts) or _newer_functions(shared, parts)
    if not found:
        raise QueryError(f'function "{abridged(text)}" does not exist', "42883")
    if len(found) > 1:
        raise QueryError(f'more than one function named "{abridged(text)}"', "42725")
    return found[0]


def _name_and_rest(text: str) -> tuple[str, str]:
    """Split a text at its first left parenthesis."""
    at = text.find("(")
    return (text, "") if at < 0 else (text[:at], text[at + 1 :].strip(BLANKS))


def _procedure(shared: Shared, text: str) -> int:
    name, rest = _name_and_rest(text)
    if not rest.endswith(")"):
        raise QueryError("expected a left parenthesis", "22P02")
    inner = rest[: len(rest) - 1].strip(BLANKS)
    types = frozen(_type(shared, part) for part in sliced.split(inner, ",")) if inner else ()
    parts = split_name(name)
    for row in _functions(shared, parts) + _newer_functions(shared, parts):
        if declared_row(shared.catalog, row).proargtypes == types:
            return row.oid
    raise QueryError(f'function "{abridged(text)}" does not exist', "42883")


def _check_schema(shared: Shared, name: str) -> None:
    catalog: Any = shared.catalog
    if name != "pg_catalog" and catalog is not None and not catalog.has_schema(name, shared.env.search_path):
        raise QueryError(f'schema "{name}" does not exist', "3F000")


def _operators(shared: Shared, text: str) -> Sequence[pgdata.OperatorRow]:
    """The operators of this name. Only those in pg_catalog are considered."""
    schema, _, name = abridged(text.strip(BLANKS)).rpartition(".")
    require_usage(shared, (schema, name))
    return pgdata.operators_named(name) if schema in ("", "pg_catalog") else ()


def _operator(shared: Shared, text: str) -> int:
    schema = abridged(text).rpartition(".")[0]
    if schema:
        _check_schema(shared, schema)
    found = _operators(shared, text)
    if not found:
        raise QueryError(f"operator does not exist: {abridged(text)}", "42883")
    if len(found) > 1:
        raise QueryError(f"more than one operator named {abridged(text)}", "42725")
    return found[0].oid


def _operator_with_types(shared: Shared, text: str) -> int:
    name, rest = _name_and_rest(text)
    operands = sliced.split(rest[: len(rest) - rest.endswith(")")], ",")
    operand_types = frozen(0 if part.strip(BLANKS)[:5].lower() == "none" else _type(shared, part) for part in operands)
    catalog: Any = shared.catalog  # stored text can be bound without a catalog
    own = [] if catalog is None else user_operators(Scope(shared), split_name(name))
    for row in (*_operators(shared, name), *own):
        if (row.oprleft, row.oprright) == operand_types:
            return row.oid
    raise QueryError(f"operator does not exist: {abridged(text)}", "42883")


def unqualified_name(text: str) -> str:
    """Parse a possibly quoted name that has no qualifier. Raises 42602 for any other text."""
    parts = split_name(text)
    if len(parts) != 1:
        raise QueryError("invalid name syntax", "42602")
    return parts[0]


def _schema(shared: Shared, text: str) -> int:
    name = unqualified_name(text)
    found = shared.catalog.schema_by_name(name)
    if found is None:
        raise QueryError(f'schema "{name}" does not exist', "3F000")
    return found.id


def _role(shared: Shared, text: str) -> int:
    name = unqualified_name(text)
    found = shared.catalog.role_named(name)
    if found is None:
        raise QueryError(f'role "{name}" does not exist', "42704")
    return found.id


def _object(kind: type[NamedObject], find_builtin: Callable[[str], int]) -> Callable[[Shared, str], int]:
    """Build a lookup function for objects of one kind. Without a catalog, `find_builtin` finds a built-in object."""

    def look_up(shared: Shared, text: str) -> int:
        if shared.catalog is None:
            return find_builtin(abridged(text.strip(BLANKS)))
        parts = split_name(text)
        require_usage(shared, parts)
        first = ("pg_catalog",) if shared.silent else ()  # stored text does not qualify built-in names
        return object_named(shared.catalog, kind, parts, (*first, *shared.env.search_path)).id

    return look_up


_LOOKUPS: dict[int, Callable[[Shared, str], int]] = {
    oids.REGCLASS: _relation,
    oids.REGTYPE: _type,
    oids.REGPROC: lambda shared, text: _only_function(shared, text).oid,
    oids.REGPROCEDURE: _procedure,
    oids.REGOPER: _operator,
    oids.REGOPERATOR: _operator_with_types,
    oids.REGNAMESPACE: _schema,
    oids.REGROLE: _role,
    oids.REGCONFIG: _object(SearchConfiguration, configuration_named),
    oids.REGDICTIONARY: _object(SearchDictionary, dictionary_named),
    oids.REGCOLLATION: _object(Collation, lambda text: collation_oid(split_name(text)[-1], 0)),
}


def lookup_reg_literal(shared: Shared, target: int, text: str) -> int:
    """The oid of a reg* literal, which is a number, '-' for none, or a name."""
    written = parse_numeric_oid(text)
    return _LOOKUPS[target](shared, text) if written is None else written
