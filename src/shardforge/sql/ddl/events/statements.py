"""Executes CREATE EVENT TRIGGER, and the forms of ALTER EVENT TRIGGER that enable and disable one."""

from __future__ import annotations

from shardforge.errors import QueryError, unsupported
from shardforge.sql.catalog.descriptors import Routine
from shardforge.sql.catalog.named_objects import EventTrigger
from shardforge.sql.catalog.routines import inputs
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.events.tags import DROP, END, REWRITE, START, check_tag
from shardforge.sql.ddl.named_objects import altered_object
from shardforge.sql.ddl.names import checked_name, lookup_name, strings
from shardforge.sql.ddl.routines.functions import builtin_functions, candidates
from shardforge.sql.types import oids


async def create_event_trigger(ddl: Ddl, node: Node) -> str:
    """Execute CREATE EVENT TRIGGER. Only superusers may, because the function runs in every other role's DDL."""
    name, event = checked_name(node["trigname"]), node["eventname"]
    if ddl.ctx.access is not None:
        hint = "Must be superuser to create an event trigger."
        raise QueryError(f'permission denied to create event trigger "{name}"', "42501", hint=hint)
    if event == "login":
        raise unsupported("an event trigger on login")
    if event not in (START, END, DROP, REWRITE):
        raise QueryError(f'unrecognized event name "{event}"', "42601")
    tags = _tags(ddl, event, node.get("whenclause", []))
    if ddl.catalog.objects.named(EventTrigger, 0, name) is not None:
        raise QueryError(f'event trigger "{name}" already exists', "42710")
    function = _function(ddl, node["funcname"])
    await ddl.put(EventTrigger(await ddl.new_oid(), name, event, function.id, tags, owner=ddl.owner))
    return "CREATE EVENT TRIGGER"


def _tags(ddl: Ddl, event: str, filters: list[Node]) -> tuple[str, ...] | None:
    """The command tags of the WHEN clause, or None without one. Raises: 42601, 0A000."""
    written: list[str] = []
    for item in filters:
        variable = item["DefElem"]["defname"]
        if variable != "tag":
            raise QueryError(f'unrecognized filter variable "{variable}"', "42601")
        if written:
            raise QueryError(f'filter variable "{variable}" specified more than once', "42601")
        written = [value["String"].get("sval", "") for value in item["DefElem"]["arg"]["List"]["items"]]
    for tag in written:
        check_tag(event, tag, ddl.catalog.database.postgresql_version)
    return tuple(tag.upper() for tag in written) or None


def _function(ddl: Ddl, name: list[Node]) -> Routine:
    """Resolve the trigger's function, which takes no arguments. Raises: 42883, 42P17, 0A000."""
    names = strings(name)
    found = next((one for one in candidates(ddl, *lookup_name(ddl, names)) if not inputs(one)), None)
    if found is None and not builtin_functions(ddl, {"objname": name}):
        raise QueryError(f"function {'.'.join(names)}() does not exist", "42883")
    if found is None or found.result_type != oids.EVENT_TRIGGER:
        raise QueryError(f"function {'.'.join(names)} must return type event_trigger", "42P17")
    if found.language != "plpgsql":
        raise unsupported(f"an event trigger function in LANGUAGE {found.language}")
    return found


async def alter_event_trigger(ddl: Ddl, node: Node) -> str:
    """Execute ALTER EVENT TRIGGER ... ENABLE [REPLICA | ALWAYS] and DISABLE."""
    await ddl.revise(await altered_object(ddl, [node["trigname"]], EventTrigger), enabled=node["tgenabled"])
    return "ALTER EVENT TRIGGER"
