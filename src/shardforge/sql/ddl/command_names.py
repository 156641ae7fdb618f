"""Derives the command name of a statement, such as "ALTER TABLE", for errors, event triggers and auditing. PURE.

Source: PostgreSQL 15, CreateCommandTag (src/backend/tcop/utility.c).
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from shardforge.sql.ddl.names import sql_words
from shardforge.sql.parse import Node

_WORD: Final = re.compile(r"MatView|TableSpace|[A-Z][a-z]*")
_NAMES: Final = {
    "AlterDatabaseRefreshCollStmt": "ALTER DATABASE",
    "AlterDatabaseSetStmt": "ALTER DATABASE",
    "AlterExtensionContentsStmt": "ALTER EXTENSION",
    "AlterForeignServerStmt": "ALTER SERVER",
    "AlterRoleSetStmt": "ALTER ROLE",
    "AlterTableSpaceOptionsStmt": "ALTER TABLESPACE",
    "AlterTSConfigurationStmt": "ALTER TEXT SEARCH CONFIGURATION",
    "AlterTSDictionaryStmt": "ALTER TEXT SEARCH DICTIONARY",
    "CheckPointStmt": "CHECKPOINT",
    "CompositeTypeStmt": "CREATE TYPE",
    "ConstraintsSetStmt": "SET CONSTRAINTS",
    "CreatedbStmt": "CREATE DATABASE",
    "CreateForeignServerStmt": "CREATE SERVER",
    "CreatePLangStmt": "CREATE LANGUAGE",
    "CreateRangeStmt": "CREATE TYPE",
    "CreateStmt": "CREATE TABLE",
    "DropdbStmt": "DROP DATABASE",
    "IndexStmt": "CREATE INDEX",
    "LockStmt": "LOCK TABLE",
    "RuleStmt": "CREATE RULE",
    "SelectStmt": "SELECT INTO",
    "TruncateStmt": "TRUNCATE TABLE",
    "VariableShowStmt": "SHOW",
    "ViewStmt": "CREATE VIEW",
}
"""Commands whose name cannot be derived from the name of the parse node."""
_SPELLED_OUT: Final = {
    "Am": "ACCESS METHOD",
    "Enum": "TYPE",
    "Fdw": "FOREIGN DATA WRAPPER",
    "MatView": "MATERIALIZED VIEW",
    "Op": "OPERATOR",
    "Sec": "SECURITY",
    "Seq": "SEQUENCE",
    "Stats": "STATISTICS",
    "TableSpace": "TABLESPACE",
    "Trig": "TRIGGER",
}
"""The words that the names of parse nodes abbreviate."""
_BY_FIELD: Final = {
    "ClosePortalStmt": ("portalname", "CLOSE CURSOR", "CLOSE CURSOR ALL"),
    "CreateFunctionStmt": ("is_procedure", "CREATE PROCEDURE", "CREATE FUNCTION"),
    "DeallocateStmt": ("name", "DEALLOCATE", "DEALLOCATE ALL"),
    "FetchStmt": ("ismove", "MOVE", "FETCH"),
    "GrantRoleStmt": ("is_grant", "GRANT ROLE", "REVOKE ROLE"),
    "GrantStmt": ("is_grant", "GRANT", "REVOKE"),
    "VacuumStmt": ("is_vacuumcmd", "VACUUM", "ANALYZE"),
}
"""Commands whose name depends on a field: (field, name if it is set, name otherwise)."""
_BY_OBJECT: Final = {
    "AlterFunctionStmt": ("ALTER", "objtype"),
    "AlterObjectDependsStmt": ("ALTER", "objectType"),
    "AlterObjectSchemaStmt": ("ALTER", "objectType"),
    "AlterOwnerStmt": ("ALTER", "objectType"),
    "AlterTableMoveAllStmt": ("ALTER", "objtype"),
    "AlterTableStmt": ("ALTER", "objtype"),
    "DefineStmt": ("CREATE", "kind"),
    "DropStmt": ("DROP", "removeType"),
    "RenameStmt": ("ALTER", "renameType"),
}
"""Commands named after the kind of object: (verb, field that holds the kind)."""
_PARENT_KINDS: Final = {"OBJECT_TABCONSTRAINT": "TABLE", "OBJECT_DOMCONSTRAINT": "DOMAIN", "OBJECT_ATTRIBUTE": "TYPE"}
_TRANSACTION_NAMES: Final = {"START": "START TRANSACTION", "ROLLBACK TO": "ROLLBACK", "PREPARE": "PREPARE TRANSACTION"}


def command_name(statement: Mapping[str, Node]) -> str:
    """The command tag of a statement that is not a query."""
    ((name, node),) = statement.items()
    if name in _BY_FIELD:
        field, with_it, without_it = _BY_FIELD[name]
        return with_it if node.get(field) else without_it
    if name in _BY_OBJECT:
        verb, field = _BY_OBJECT[name]
        kind = node["relationType" if node[field] == "OBJECT_COLUMN" else field]
        return f"{verb} {_PARENT_KINDS.get(kind) or sql_words(kind)}"
    if name == "TransactionStmt":
        words: str = node["kind"].removeprefix("TRANS_STMT_").replace("_", " ")
        return _TRANSACTION_NAMES.get(words, words)
    if name == "VariableSetStmt":
        return "RESET" if node["kind"].startswith("VAR_RESET") else "SET"
    if name == "DiscardStmt":
        return str(node["target"].replace("_", " "))
    if name == "CreateTableAsStmt" and node.get("objtype") == "OBJECT_MATVIEW":
        return "CREATE MATERIALIZED VIEW"
    parts = _WORD.findall(name.removesuffix("Stmt"))
    return _NAMES.get(name) or " ".join(_SPELLED_OUT.get(part, part) for part in parts).upper()
