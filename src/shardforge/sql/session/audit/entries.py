"""Decides which audit lines are logged for a statement, using pgaudit's classes. PURE.

The relations that a plan reads and writes are derived from the privileges that it requires. That covers the relations
underlying views and those inside WITH.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from shardforge.sql.catalog.kinds import IndexRelation
from shardforge.sql.catalog.privileges import Need
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.parse import Node
from shardforge.sql.session.audit.marks import audit_roles, is_marked
from shardforge.sql.session.audit.objects import Named, named
from shardforge.sql.session.settings.audit_policy import Policy

_STATEMENTS: Final = {
    "READ": "Select DeclareCursor",
    "WRITE": "Insert Update Delete Merge Truncate",
    "FUNCTION": "Do",
    "ROLE": "Grant GrantRole CreateRole AlterRole AlterRoleSet DropRole AlterDefaultPrivileges",
    "MISC_SET": "VariableSet",
    "MISC": (
        "Transaction VariableShow ConstraintsSet Discard Listen Unlisten Notify Execute Deallocate Fetch ClosePortal "
        "Explain Call Load Lock Vacuum Reindex CheckPoint"
    ),
}
_CLASSES: Final = {f"{name}Stmt": kind for kind, names in _STATEMENTS.items() for name in names.split()}
"""Maps a parse node name to its audit class. Unlisted nodes are DDL."""
_AUDIT_SETTING_PREFIXES: Final = ("pgaudit.", "monitoring.audit_")
_CHANGES: Final = {"a": "INSERT", "w": "UPDATE", "d": "DELETE"}


class Entry(NamedTuple):
    """The part of an audit line that describes the action."""

    audit_type: str
    audit_class: str
    command: str
    object: Named = Named()


def class_of(statement: Node) -> str:
    """Return the audit class of a statement that has no plan."""
    ((name, node),) = statement.items()
    if name == "PrepareStmt":
        return class_of(node["query"])
    if name == "CopyStmt":
        return "WRITE" if node.get("is_from") else "READ"
    if node.get("renameType") == "OBJECT_ROLE":
        return "ROLE"
    return "DDL" if "intoClause" in node else _CLASSES.get(name, "DDL")


def runs_without_log(statement: Node) -> bool:
    """Whether a command is allowed to run even if its line cannot be written.

    Transactions must be able to end, and a superuser must be able to change the audit settings.
    """
    setting = statement.get("VariableSetStmt") or statement.get("AlterSystemStmt", {}).get("setstmt", {})
    return "TransactionStmt" in statement or setting.get("name", "").lower().startswith(_AUDIT_SETTING_PREFIXES)


def entries_of_plan(policy: Policy, catalog: CatalogSnapshot, kind: str, needs: Sequence[Need]) -> list[Entry]:
    """Return the audit entries of a query or DML statement. `kind` is 'select', 'insert' and so on."""
    uses: dict[int, list[Need]] = {}
    for need in needs:
        if need.kind in ("r", "s", "c"):
            uses.setdefault(need.oid, []).append(need)
    roles = audit_roles(catalog, policy.role)
    object_entries: list[Entry] = []
    session_entries: list[Entry] = []
    for oid, relation_needs in uses.items():
        relation = catalog.relation_by_id(oid)
        if relation is None or isinstance(relation, IndexRelation):
            continue
        for command in _commands(kind, relation_needs):
            entry = Entry("SESSION", "READ" if command == "SELECT" else "WRITE", command, named(catalog, relation))
            if is_marked(relation, relation_needs, roles):
                object_entries.append(entry._replace(audit_type="OBJECT"))
            if policy.log_catalog or not isinstance(relation, VirtualTable):
                session_entries.append(entry)
    if not uses or (session_entries and not policy.log_relation):
        session_entries = _without_relations(kind, session_entries)
    return object_entries + [entry for entry in session_entries if entry.audit_class in policy.classes]


def _commands(kind: str, needs: Sequence[Need]) -> list[str]:
    """Return the commands that a statement applies to one relation.

    FOR UPDATE is not an UPDATE: it requires the update privilege, but on no particular column.
    """
    rights = {need.right for need in needs if need.right != "w" or need.columns or kind == "update"}
    return [command for right, command in _CHANGES.items() if right in rights] or ["SELECT"]


def _without_relations(kind: str, entries: Sequence[Entry]) -> list[Entry]:
    """Return one entry for the whole statement. A query gets additional entries for the DML in its WITH clause."""
    changes = dict.fromkeys(entry.command for entry in entries if entry.audit_class == "WRITE")
    if kind != "select" and changes:  # the INSERT that fills the table of CREATE TABLE AS counts as its query
        return [Entry("SESSION", "WRITE", kind.upper())]
    return [Entry("SESSION", "READ", "SELECT"), *(Entry("SESSION", "WRITE", command) for command in changes)]
