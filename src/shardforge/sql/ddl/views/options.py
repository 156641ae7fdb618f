"""Parses the WITH (...) options of views, and implements ALTER VIEW ... SET and RESET.

Source: PostgreSQL 15, src/backend/access/common/reloptions.c, src/backend/commands/tablecmds.c (ATExecSetRelOptions).
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql.bind.definitions import select_of
from shardforge.sql.bind.dml.view_columns import reason_against
from shardforge.sql.catalog.descriptors import View
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.tables.storage_options import kept, option_text

_BOOLEANS: Final = frozenset({"security_barrier", "security_invoker"})
_CHECK_OPTION: Final = "check_option"
_TRUTH: Final = ("true", "false", "yes", "no", "on", "off", "1", "0")


def read_view_options(items: list[Node]) -> dict[str, str]:
    """Parse a WITH list into a dict by name. Raises: 22023."""
    found: dict[str, str] = {}
    for item in items:
        option = item["DefElem"]
        name, value = option["defname"], option_text(option.get("arg"))
        if "defnamespace" in option:
            raise QueryError(f'unrecognized parameter namespace "{option["defnamespace"]}"', "22023")
        if name == _CHECK_OPTION:
            if value not in ("local", "cascaded"):
                raise QueryError(
                    f'invalid value for enum option "check_option": {value}',
                    "22023",
                    detail='Valid values are "local" and "cascaded".',
                )
        elif name not in _BOOLEANS:
            raise QueryError(f'unrecognized parameter "{name}"', "22023")
        elif value.lower() == "o" or not any(value and word.startswith(value.lower()) for word in _TRUTH):
            raise QueryError(f'invalid value for boolean option "{name}": {value}', "22023")
        if name in found:
            raise QueryError(f'parameter "{name}" specified more than once', "22023")
        found[name] = value
    return found


def with_options(ddl: Ddl, view: View, options: dict[str, str]) -> View:
    """Apply options to a view. Raises: 0A000 for a check option if the view is not automatically updatable."""
    check = options.get(_CHECK_OPTION, "")
    if check:
        reason = reason_against(ddl.catalog, select_of(view))
        if reason:
            raise QueryError(
                "WITH CHECK OPTION is supported only on automatically updatable views", "0A000", hint=reason
            )
    others = {name: value for name, value in options.items() if name != _CHECK_OPTION}
    return replace(view, options=kept(others), check_option=check)


async def alter_view_options(ddl: Ddl, found: View, command: Node) -> None:
    """SET (...) and RESET (...)."""
    view = await ddl.lock_exclusively(found)
    options = dict(option.split("=", 1) for option in view.options)
    if view.check_option:
        options[_CHECK_OPTION] = view.check_option
    items = command["def"]["List"]["items"]
    for item in items:
        options.pop(item["DefElem"]["defname"], None)
    if command["subtype"] == "AT_SetRelOptions":
        options |= read_view_options(items)
    await ddl.put(replace(with_options(ddl, view, options), version=view.version + 1))
