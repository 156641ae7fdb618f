"""Implements CREATE COLLATION and ALTER COLLATION ... REFRESH VERSION.

Source: PostgreSQL 15, src/backend/commands/collationcmds.c.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from shardforge.errors import QueryError, unsupported
from shardforge.sql.catalog.collations import PROVIDERS, UTF8, builtin_locale, libc_order
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.catalog.named_objects import Collation
from shardforge.sql.catalog.sharing.semantics import letters_of
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.extensions.guards import check_reusable
from shardforge.sql.ddl.named_objects import altered_object, creation_place, find_named
from shardforge.sql.ddl.names import checked_name, position_of, strings
from shardforge.sql.ddl.usertypes.text_search import option_text
from shardforge.sql.types.collation.orders import FOR_LIBC, NONDETERMINISTIC, version_of
from shardforge.versions import ClusterVersion

_OPTIONS: Final = frozenset(
    {"from", "locale", "lc_collate", "lc_ctype", "provider", "deterministic", "version"}
)  # fmt: skip


async def create_collation(ddl: Ddl, node: Node) -> str:
    """CREATE COLLATION."""
    schema, name = creation_place(ddl, strings(node["defnames"]))
    if (existing := ddl.catalog.objects.named(Collation, schema.id, name)) is not None:
        message = f'collation "{name}" already exists'
        if not node.get("if_not_exists"):
            raise QueryError(message, "42710")
        check_reusable(ddl, existing)
        ddl.notice(f"{message}, skipping", "42710")
        return "CREATE COLLATION"
    options = _options(node)
    if "from" in options:
        if len(options) > 1:
            raise QueryError(
                "conflicting or redundant options",
                "42601",
                detail="FROM cannot be specified together with any other options.",
            )
        copied = find_named(ddl, Collation, strings(options["from"]["List"]["items"]))
        if copied.provider == "d":
            raise QueryError('collation "default" cannot be copied', "42P17")
        made = replace(copied, comment=None, version=1)
    else:
        made = _from_options({name: option_text(value) for name, value in options.items()})
    version = _version(made)
    made = replace(made, library=made.library or version)
    if made.provider == "c":
        made = replace(made, order=libc_order(made.locale or "C") or "")
        if made.order.startswith(FOR_LIBC):
            ddl.notice(f"locale \"{made.locale}\" uses ICU's sort order, which may differ from the C library's")
    if ddl.store.coordinator.cluster_version >= ClusterVersion.V0_7:
        letters = letters_of(made.ctype or "", made.provider, made.locale or "")
        made = replace(made, ascii_letters=letters.ascii_collation)
    await ddl.put(replace(made, id=await ddl.new_oid(), name=checked_name(name), schema_id=schema.id, owner=ddl.owner))
    return "CREATE COLLATION"


def _options(node: Node) -> dict[str, Node]:
    options: dict[str, Node] = {}
    for item in node["definition"]:
        option = item["DefElem"]
        name = option["defname"]
        if name not in _OPTIONS:
            raise QueryError(f'collation attribute "{name}" not recognized', "42601", position=position_of(option))
        if name in options:
            raise QueryError("conflicting or redundant options", "42601", position=position_of(option))
        options[name] = option.get("arg", {"String": {"sval": "true"}})
    return options


def _from_options(options: dict[str, str]) -> Collation:
    """Build a collation from its options. Raises: 42601, 42P17, 0A000, 22023."""
    if "locale" in options and not options.keys().isdisjoint(("lc_collate", "lc_ctype")):
        detail = "LOCALE cannot be specified together with LC_COLLATE or LC_CTYPE."
        raise QueryError("conflicting or redundant options", "42601", detail=detail)
    provider = options.get("provider", "libc").lower()
    if provider not in PROVIDERS:
        raise QueryError(f"unrecognized collation provider: {options['provider']}", "42P17")
    deterministic = options.get("deterministic", "true").lower()
    if deterministic not in ("true", "on", "false", "off"):
        raise QueryError("deterministic requires a Boolean value", "42601")
    is_nondeterministic = deterministic in ("false", "off")
    if provider != "libc" and "locale" not in options:
        raise QueryError('parameter "locale" must be specified', "42P17")
    if provider == "icu":
        return Collation(
            0, "", 0, "i", options["locale"], deterministic=not is_nondeterministic, library=options.get("version")
        )
    if is_nondeterministic:
        raise QueryError("nondeterministic collations not supported with this provider", "0A000")
    if provider == "builtin":
        return Collation(0, "", 0, "b", builtin_locale(options["locale"]), encoding=UTF8)
    locales = [options.get(name) or options.get("locale") for name in ("lc_collate", "lc_ctype")]
    for name, locale in zip(("lc_collate", "lc_ctype"), locales, strict=True):
        if locale is None:
            raise QueryError(f'parameter "{name}" must be specified', "42P17")
        if libc_order(locale) is None:
            raise unsupported(
                f'locale "{locale}" of the C library', hint="Use provider = icu, which can sort every language."
            )
    return Collation(0, "", 0, "c", locales[0], locales[1], encoding=UTF8)


def _version(collation: Collation) -> str | None:
    """The current version of ICU's rules for a collation. Raises: 22023, 0A000."""
    prefix = "" if collation.deterministic else NONDETERMINISTIC
    return version_of(prefix + (collation.locale or "und")) if collation.provider == "i" else None


async def refresh_version(ddl: Ddl, node: Node) -> str:
    """ALTER COLLATION ... REFRESH VERSION."""
    names = strings(node["collname"])
    if find_named(ddl, Collation, names).id < FIRST_USER_OID:
        if ddl.ctx.access is not None:
            raise QueryError(f"must be owner of collation {names[-1]}", "42501")
        ddl.notice("version has not changed")  # a built-in collation always reports the node's library version
        return "ALTER COLLATION"
    found = await altered_object(ddl, names, Collation)
    current = _version(found)
    if current == found.library:
        ddl.notice("version has not changed")
    else:
        ddl.notice(f"changing version from {found.library or 'NULL'} to {current}")
        await ddl.revise(found, library=current)
    return "ALTER COLLATION"
