"""Implements CREATE and ALTER for text search configurations and dictionaries.

Source: PostgreSQL 15, src/backend/commands/tsearchcmds.c.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql.catalog.named_objects import NamedObject, SearchConfiguration, SearchDictionary, SearchMapping
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.named_objects import altered_object, creation_place, find_named
from shardforge.sql.ddl.names import checked_name, duplicate_catalog_row, strings
from shardforge.sql.functions.textsearch.dictionaries import Files, Options, dictionary, file_names
from shardforge.sql.types.textsearch_names import TEMPLATES, TOKENS
from shardforge.storage.side_files import read_side_file

_TOKENS: Final = {alias: number for number, alias, _ in TOKENS}
FILE_BYTES_MAX: Final = 4 << 20
"""Maximum size of a dictionary file. It is limited because the contents are stored in the catalog."""
_NOT_HERE: Final = ("thesaurus",)
"""PostgreSQL templates that are not implemented."""


def option_names(argument: Node) -> list[str]:
    """The parts of a qualified name given as an option's value."""
    if "TypeName" in argument:
        return strings(argument["TypeName"]["names"])
    return [option_text(argument)]


def option_text(argument: Node) -> str:
    """An option's value as text."""
    ((kind, value),) = argument.items()
    if kind == "TypeName":
        return ".".join(strings(value["names"]))
    return str(value.get({"String": "sval", "Float": "fval"}.get(kind, "ival"), "" if kind == "String" else 0))


def _duplicate(found: NamedObject) -> QueryError:
    """Build the 23505 error that PostgreSQL raises from its catalog's unique index for a duplicate name."""
    table, prefix = ("pg_ts_config", "cfg") if isinstance(found, SearchConfiguration) else ("pg_ts_dict", "dict")
    key = f"({prefix}name, {prefix}namespace)=({found.name}, {found.schema_id})"
    return duplicate_catalog_row(table, f"{table}_{prefix}name_index", key)


async def _create(ddl: Ddl, new_object: NamedObject) -> None:
    if ddl.catalog.objects.named(type(new_object), new_object.schema_id, new_object.name) is not None:
        raise _duplicate(new_object)
    await ddl.put(replace(new_object, id=await ddl.new_oid()))


# ---- configurations ------------------------------------------------------------------------------


async def create_configuration(ddl: Ddl, node: Node) -> str:
    """CREATE TEXT SEARCH CONFIGURATION."""
    schema, name = creation_place(ddl, strings(node["defnames"]))
    given: dict[str, list[str]] = {}
    for item in node["definition"]:
        option = item["DefElem"]
        if option["defname"] not in ("parser", "copy"):
            message = f'text search configuration parameter "{option["defname"]}" not recognized'
            raise QueryError(message, "42601")
        given[option["defname"]] = option_names(option["arg"])
    if len(given) > 1:
        raise QueryError("cannot specify both PARSER and COPY options", "42601")
    if "parser" in given and given["parser"] not in (["default"], ["pg_catalog", "default"]):
        raise QueryError(f'text search parser "{".".join(given["parser"])}" does not exist', "42704")
    mappings: tuple[SearchMapping, ...] = ()
    if "copy" in given:
        mappings = find_named(ddl, SearchConfiguration, given["copy"]).mappings
    await _create(ddl, SearchConfiguration(0, checked_name(name), schema.id, mappings, ddl.owner))
    return "CREATE TEXT SEARCH CONFIGURATION"


async def alter_configuration(ddl: Ddl, node: Node) -> str:
    """ALTER TEXT SEARCH CONFIGURATION ... MAPPING."""
    found = await altered_object(ddl, strings(node["cfgname"]), SearchConfiguration)
    kind = node["kind"].removeprefix("ALTER_TSCONFIG_")
    tokens = [_token(name) for name in dict.fromkeys(strings(node.get("tokentype", [])))]
    dictionaries = tuple(
        find_named(ddl, SearchDictionary, strings(item["List"]["items"])).id for item in node.get("dicts", [])
    )
    by_token = {mapping.token: mapping.dictionaries for mapping in found.mappings}
    if kind == "DROP_MAPPING":
        _drop_mappings(ddl, by_token, tokens, missing_ok=bool(node.get("missing_ok")))
    elif kind.startswith("REPLACE_DICT"):
        old, new = dictionaries
        for token in tokens or list(by_token):
            by_token[token] = tuple(new if used == old else used for used in by_token.get(token, ()))
    else:
        for token in tokens:
            if kind == "ADD_MAPPING" and by_token.get(token):
                key = f"(mapcfg, maptokentype, mapseqno)=({found.id}, {token}, 1)"
                raise duplicate_catalog_row("pg_ts_config_map", "pg_ts_config_map_index", key)
            by_token[token] = dictionaries
    mappings = tuple(SearchMapping(token, used) for token, used in sorted(by_token.items()) if used)
    await ddl.revise(found, mappings=mappings)
    return "ALTER TEXT SEARCH CONFIGURATION"


def _token(name: str) -> int:
    if name not in _TOKENS:
        raise QueryError(f'token type "{name}" does not exist', "22023")
    return _TOKENS[name]


def _drop_mappings(ddl: Ddl, by_token: dict[int, tuple[int, ...]], tokens: list[int], *, missing_ok: bool) -> None:
    aliases = {number: alias for alias, number in _TOKENS.items()}
    for token in tokens:
        if by_token.pop(token, None) is None:
            message = f'mapping for token type "{aliases[token]}" does not exist'
            ddl.skip_missing(message, "42704", missing_ok=missing_ok)


# ---- dictionaries --------------------------------------------------------------------------------


async def create_dictionary(ddl: Ddl, node: Node) -> str:
    """CREATE TEXT SEARCH DICTIONARY."""
    schema, name = creation_place(ddl, strings(node["defnames"]))
    template = ""
    options: list[tuple[str, str]] = []
    for item in node["definition"]:
        option: dict[str, Any] = item["DefElem"]
        if option["defname"] == "template":
            template = _template(ddl, option_names(option["arg"]))
        else:
            options.append((option["defname"], option_text(option["arg"]) if "arg" in option else ""))
    if not template:
        raise QueryError("text search template is required", "42P17")
    files = await _files(ddl, tuple(options))
    dictionary((template, tuple(options), files))
    new_object = SearchDictionary(0, checked_name(name), schema.id, template, tuple(options), files, ddl.owner)
    await _create(ddl, new_object)
    return "CREATE TEXT SEARCH DICTIONARY"


async def _files(ddl: Ddl, options: Options) -> Files:
    """Read the local files that the options name.

    They are stored in the catalog, so that all nodes use the same ones.
    """
    folder = ddl.ctx.search_files
    names = file_names(options)
    if folder is None or not names:
        return ()

    def read() -> Files:
        return tuple((name, _read(folder / name)) for name in names if (folder / name).is_file())

    return await read_side_file("the files of text search", read)


def _read(path: Path) -> str:
    """Read a dictionary file. Raises: F0000, 54000."""
    if path.stat().st_size > FILE_BYTES_MAX:
        raise QueryError(f'file "{path.name}" is larger than {FILE_BYTES_MAX} bytes', "54000")
    try:
        return path.read_text("utf-8")
    except (OSError, UnicodeDecodeError) as failure:
        raise QueryError(f'could not read file "{path.name}": {failure}', "F0000") from None


def _template(ddl: Ddl, names: list[str]) -> str:
    """Resolve a template name, which is either built in or belongs to an extension and is in its schema."""
    name, schema = names[-1], names[-2] if len(names) > 1 else None
    extension = ddl.catalog.extensions.owner_of(TEMPLATES.get(name, 0))
    if extension is not None:
        extension_schema = ddl.catalog.schema_by_id(extension.schema_id)
        assert extension_schema is not None, "an extension's schema exists while the extension does"
        if schema == extension_schema.name or (schema is None and extension_schema.name in ddl.search_path):
            return name
    elif schema in (None, "pg_catalog") and name != "unaccent" and (name in TEMPLATES or name in _NOT_HERE):
        return name
    raise QueryError(f'text search template "{".".join(names)}" does not exist', "42704")


async def alter_dictionary(ddl: Ddl, node: Node) -> str:
    """Execute ALTER TEXT SEARCH DICTIONARY. An option without a value is removed, and files are read again."""
    found = await altered_object(ddl, strings(node["dictname"]), SearchDictionary)
    options = list(found.options)
    for item in node["options"]:
        option = item["DefElem"]
        options = [(name, value) for name, value in options if name != option["defname"]]
        if "arg" in option:
            options.append((option["defname"], option_text(option["arg"])))
    files = await _files(ddl, tuple(options))
    dictionary((found.template, tuple(options), files))
    await ddl.revise(found, options=tuple(options), files=files)
    return "ALTER TEXT SEARCH DICTIONARY"
