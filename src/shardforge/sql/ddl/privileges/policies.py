"""Implements CREATE, ALTER and DROP POLICY, and ENABLE and FORCE ROW LEVEL SECURITY.

A policy's condition is stored like a view's query, as `SELECT 1 FROM its_table WHERE condition` with its names
resolved. It therefore keeps its meaning when the objects that it references are renamed.

Source: PostgreSQL 15, src/backend/commands/policy.c.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Policy, Table, View
from shardforge.sql.catalog.policies import queries_of
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import checked_name, find_table, shown, split_name, strings
from shardforge.sql.ddl.views.query import stored_query

_COMMANDS: Final = {"all": "*", "select": "r", "insert": "a", "update": "w", "delete": "d"}
SWITCHES: Final = {
    "AT_EnableRowSecurity": {"row_security": True},
    "AT_DisableRowSecurity": {"row_security": False},
    "AT_ForceRowSecurity": {"forces_row_security": True},
    "AT_NoForceRowSecurity": {"forces_row_security": False},
}


async def create_policy(ddl: Ddl, node: Node) -> str:
    """CREATE POLICY."""
    command = _COMMANDS.get(node["cmd_name"])
    if command is None:
        raise QueryError("unrecognized policy command", "42601")
    if command in ("r", "d") and "with_check" in node:
        raise QueryError("WITH CHECK cannot be applied to SELECT or DELETE", "42601")
    if command == "a" and "qual" in node:
        raise QueryError("only WITH CHECK expression allowed for INSERT", "42601")
    table = await _locked(ddl, node["table"])
    name = checked_name(node["policy_name"])
    if any(policy.name == name for policy in table.policies):
        raise QueryError(f'policy "{name}" for table "{table.name}" already exists', "42710")
    policy = Policy(
        await ddl.new_oid(),
        name,
        command,
        bool(node.get("permissive")),
        _roles(ddl, node["roles"]),
        _condition(ddl, node, "qual"),
        _condition(ddl, node, "with_check"),
    )
    await ddl.revise(table, policies=(*table.policies, policy))
    return "CREATE POLICY"


async def alter_policy(ddl: Ddl, node: Node) -> str:
    """ALTER POLICY."""
    table = await _locked(ddl, node["table"])
    old = _named(table, node["policy_name"])
    if "qual" in node and old.command == "a":
        raise QueryError("only WITH CHECK expression allowed for INSERT", "42601")
    if "with_check" in node and old.command in ("r", "d"):
        raise QueryError("only USING expression allowed for SELECT, DELETE", "42601")
    new = replace(
        old,
        roles=_roles(ddl, node["roles"]) if "roles" in node else old.roles,
        using=_condition(ddl, node, "qual") or old.using,
        check=_condition(ddl, node, "with_check") or old.check,
    )
    await _replace(ddl, table, old, new)
    return "ALTER POLICY"


async def drop_policy(ddl: Ddl, node: Node) -> str:
    """DROP POLICY."""
    for item in node["objects"]:
        *names, name = strings(item["List"]["items"])
        schema, relation = split_name(ddl, names)
        known = ddl.catalog.relation(schema, relation, ddl.search_path)
        if known is None and node.get("missing_ok"):
            ddl.notice(f'relation "{shown(schema, relation)}" does not exist, skipping')
            continue
        table = ddl.catalog.table(schema, relation, ddl.search_path)
        if ddl.ctx.access is not None and not ddl.ctx.access.owns(table):
            raise QueryError(f"must be owner of relation {table.name}", "42501")
        table = await ddl.lock_exclusively(table)
        if node.get("missing_ok") and all(policy.name != name for policy in table.policies):
            ddl.notice(f'policy "{name}" for relation "{table.name}" does not exist, skipping')
            continue
        dropped = _named(table, name)
        await ddl.revise(table, policies=tuple(policy for policy in table.policies if policy is not dropped))
    return "DROP POLICY"


async def rename_policy(ddl: Ddl, node: Node, name: str) -> None:
    """ALTER POLICY ... RENAME TO."""
    table = await _locked(ddl, node["relation"])
    old = _named(table, node["subname"])
    if any(policy.name == name for policy in table.policies):
        raise QueryError(f'policy "{name}" for table "{table.name}" already exists', "42710")
    await _replace(ddl, table, old, replace(old, name=name))


async def comment_on_policy(ddl: Ddl, names: list[str], text: str | None) -> None:
    """COMMENT ON POLICY."""
    table = ddl.catalog.table(*split_name(ddl, names[:-1]), ddl.search_path)
    table = await ddl.lock(table, TableLockMode.SHARE_UPDATE_EXCLUSIVE)
    old = _named(table, names[-1])
    await _replace(ddl, table, old, replace(old, comment=text))


async def switch_row_security(ddl: Ddl, table: Table, command: Node) -> Table:
    """ALTER TABLE ... {ENABLE | DISABLE | FORCE | NO FORCE} ROW LEVEL SECURITY."""
    return await ddl.revise(table, **SWITCHES[command["subtype"]])


def check_no_policy(table: Table, column_id: int, name: str, tables: list[Table]) -> None:
    """Raise 0A000 if a policy references a column whose type is being changed."""
    for other in tables:
        for policy, field in queries_of(other):
            query: View = getattr(policy, field)
            if (table.id, column_id) in query.depends_on_columns:
                raise QueryError(
                    "cannot alter type of a column used in a policy definition",
                    "0A000",
                    detail=f'policy {policy.name} on table {other.name} depends on column "{name}"',
                )


async def _locked(ddl: Ddl, node: Node) -> Table:
    found = find_table(ddl, node)
    if found.query is not None:
        raise QueryError(f'"{found.name}" is not a table', "42809")
    return await ddl.lock_exclusively(found)


def _named(table: Table, name: str) -> Policy:
    found = next((policy for policy in table.policies if policy.name == name), None)
    if found is None:
        raise QueryError(f'policy "{name}" for table "{table.name}" does not exist', "42704")
    return found


def _roles(ddl: Ddl, nodes: list[Node]) -> tuple[int, ...]:
    """Resolve a policy's roles to oids. An empty result means PUBLIC."""
    specs = [item["RoleSpec"] for item in nodes]
    if any(spec["roletype"] == "ROLESPEC_PUBLIC" for spec in specs):
        if len(specs) > 1:
            ddl.ctx.notice("WARNING", "42601", "ignoring specified roles other than PUBLIC", hint=_ALL_MEMBERS)
        return ()
    return tuple(dict.fromkeys(ddl.role(spec).id for spec in specs))


_ALL_MEMBERS: Final = "All roles are members of the PUBLIC role."


def _condition(ddl: Ddl, node: Node, clause: str) -> View | None:
    if clause not in node:
        return None
    table = find_table(ddl, node["table"])
    expressions.policy(ddl, table, node[clause])
    one = {"ResTarget": {"val": {"A_Const": {"ival": {"ival": 1}}}}}
    select = {"targetList": [one], "fromClause": [{"RangeVar": node["table"]}], "whereClause": node[clause]}
    query = {"SelectStmt": {**select, "limitOption": "LIMIT_OPTION_DEFAULT", "op": "SETOP_NONE"}}
    return stored_query(ddl, query)[0]


async def _replace(ddl: Ddl, table: Table, old: Policy, new: Policy) -> None:
    await ddl.revise(table, policies=tuple(new if policy is old else policy for policy in table.policies))
