"""The text search catalogs: pg_ts_config, pg_ts_config_map, pg_ts_dict, pg_ts_parser and pg_ts_template."""

from __future__ import annotations

from collections.abc import Iterator

from shardforge.sql.catalog.named_objects import SearchConfiguration, SearchDictionary
from shardforge.sql.catalog.object_names import objects
from shardforge.sql.catalog.quoting import quote_identifier, quote_literal
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.catalog.snapshot import PG_CATALOG
from shardforge.sql.types.textsearch_names import PARSER, TEMPLATES
from shardforge.sql.virtual.base import Record, rows_of
from shardforge.sql.virtual.types import function_named


@rows_of("pg_ts_config")
def pg_ts_config(ctx: VirtualContext) -> Iterator[Record]:
    """Configurations."""
    for found in objects(ctx.snapshot, SearchConfiguration):
        yield {
            "oid": found.id,
            "cfgname": found.name,
            "cfgnamespace": found.schema_id,
            "cfgowner": found.owner,
            "cfgparser": PARSER,
        }


@rows_of("pg_ts_config_map")
def pg_ts_config_map(ctx: VirtualContext) -> Iterator[Record]:
    """The dictionaries for each kind of token."""
    for found in objects(ctx.snapshot, SearchConfiguration):
        for mapping in found.mappings:
            for position, dictionary in enumerate(mapping.dictionaries, 1):
                yield {"mapcfg": found.id, "maptokentype": mapping.token, "mapseqno": position, "mapdict": dictionary}


@rows_of("pg_ts_dict")
def pg_ts_dict(ctx: VirtualContext) -> Iterator[Record]:
    """Dictionaries."""
    for found in objects(ctx.snapshot, SearchDictionary):
        options = ", ".join(f"{quote_identifier(name)} = {quote_literal(value)}" for name, value in found.options)
        yield {
            "oid": found.id,
            "dictname": found.name,
            "dictnamespace": found.schema_id,
            "dictowner": found.owner,
            "dicttemplate": TEMPLATES[found.template],
            "dictinitoption": options or None,
        }


@rows_of("pg_ts_parser")
def pg_ts_parser(ctx: VirtualContext) -> Iterator[Record]:
    """The only text search parser."""
    functions = {
        "prsstart": "prsd_start",
        "prstoken": "prsd_nexttoken",
        "prsend": "prsd_end",
        "prsheadline": "prsd_headline",
        "prslextype": "prsd_lextype",
    }
    found: Record = {column: function_named(name) for column, name in functions.items()}
    yield {"oid": PARSER, "prsname": "default", "prsnamespace": PG_CATALOG, **found}


@rows_of("pg_ts_template")
def pg_ts_template(ctx: VirtualContext) -> Iterator[Record]:
    """The available dictionary templates."""
    for name, oid in TEMPLATES.items():
        # `owner` is the installed extension that provides the template, if any. The functions of the built-in
        # templates have the prefix "d", as in dsimple_init.
        owner = ctx.snapshot.extensions.owner_of(oid)
        if owner is None and name == "unaccent":
            continue
        prefix = name if owner is not None else f"d{name}"
        yield {
            "oid": oid,
            "tmplname": name,
            "tmplnamespace": PG_CATALOG if owner is None else owner.schema_id,
            "tmplinit": function_named(f"{prefix}_init"),
            "tmpllexize": function_named(f"{prefix}_lexize"),
        }
