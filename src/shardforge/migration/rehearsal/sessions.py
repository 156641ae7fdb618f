"""Tracks one session through PostgreSQL's log: its settings, and the statements that it prepared with PREPARE.

A rehearsal needs this state to replay a logged statement (a *sample*) as it originally ran.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from shardforge.migration.rehearsal import trees
from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.sql.parse import Node, Statement, deparse_statement, parse

IDENTITIES: Final = ("session_authorization", "role")
_RESULT_SETTINGS: Final = frozenset(
    "search_path timezone datestyle intervalstyle extra_float_digits bytea_output default_text_search_config"
    " lc_monetary lc_numeric lc_time row_security array_nulls transform_null_equals".split()
)
_PREPARED_MAX: Final = 1000


def affects_results(setting: str) -> bool:
    """Whether a setting can affect a sample's result.

    No other settings are taken from the log, so the log cannot override the rehearsal's limits.
    """
    return setting in _RESULT_SETTINGS or setting in IDENTITIES or "." in setting


@dataclass(slots=True)
class LoggedSession:
    """The state of one logged session. A setting whose value is None has its default."""

    user: str = ""
    database: str = ""
    is_tool: bool = False
    """Whether the session belongs to a dump or a migration rather than to the application."""
    _lasting: dict[str, str | None] = field(default_factory=dict)
    _local: dict[str, str | None] = field(default_factory=dict)
    _savepoints: list[tuple[str, dict[str, str | None], dict[str, str | None]]] = field(default_factory=list)
    """The name of each savepoint and the settings before it. The first entry is the start of the transaction."""
    _prepared: dict[str, str] = field(default_factory=dict)

    @property
    def settings(self) -> tuple[tuple[str, str], ...]:
        """The session's current settings."""
        return tuple((name, value) for name, value in (self._lasting | self._local).items() if value is not None)

    def follow(self, statement: Statement, parameters: Sequence[str | None]) -> str | None:
        """Apply a statement's effect to the session state. Returns the text to replay, if any."""
        [(kind, node)] = statement.node.items()
        match kind:
            case "TransactionStmt":
                self._transaction(node)
            case "VariableSetStmt":
                self._set_statement(node)
                return statement.text if node["kind"] == "VAR_SET_VALUE" else None
            case "DiscardStmt":
                if node["target"] == "DISCARD_ALL":
                    self._lasting, self._prepared = {}, {}
            case "PrepareStmt":
                self._prepared[node["name"]] = statement.text
                if len(self._prepared) > _PREPARED_MAX:
                    del self._prepared[next(iter(self._prepared))]
            case "ExecuteStmt":
                return self._executed(node)
            case "DeclareCursorStmt" | "CopyStmt" if "query" in node:
                return deparse_statement(node["query"])
            case _ if kind not in ("FetchStmt", "ClosePortalStmt", "DeallocateStmt"):
                for call in trees.find(node.get("targetList"), "FuncCall"):
                    if trees.function_name(call) == "set_config" and len(call.get("args", ())) == 3:
                        name, value, local = (trees.constant(one, parameters) for one in call["args"])
                        self._set(name or "", value, local=str(local).lower() in ("t", "true", "on", "1"))
                return statement.text
        return None

    def end_message(self) -> None:
        """Handle the end of a client message, which ends the transaction unless a transaction block is open."""
        if not self._savepoints:
            self._local = {}

    def _transaction(self, node: Node) -> None:
        kind, name = node["kind"].removeprefix("TRANS_STMT_"), node.get("savepoint_name", "")
        at = next((at for at in reversed(range(len(self._savepoints))) if self._savepoints[at][0] == name), None)
        if at is not None and kind in ("ROLLBACK", "ROLLBACK_TO"):
            _, self._lasting, self._local = self._savepoints[at]
        if at is not None and kind in ("COMMIT", "PREPARE", "RELEASE", "ROLLBACK", "ROLLBACK_TO"):
            del self._savepoints[at:]
            self.end_message()
        begins = (kind in ("BEGIN", "START") and at is None) or node.get("chain")
        if begins or (kind in ("SAVEPOINT", "ROLLBACK_TO") and self._savepoints):
            self._savepoints.append((name, dict(self._lasting), dict(self._local)))

    def _set_statement(self, node: Node) -> None:
        if node["kind"] == "VAR_RESET_ALL":
            for name in (self._lasting | self._local).keys() - IDENTITIES:
                self._set(name, None, local=False)
        elif node["kind"] in ("VAR_SET_VALUE", "VAR_SET_DEFAULT", "VAR_RESET"):
            values = [trees.constant(one) or "" for one in node.get("args", ())]
            if node["name"].lower() == "search_path":
                values = [quote_identifier(one) for one in values]
            elif trees.find(node, "TypeCast"):
                values = [f"INTERVAL '{values[0]}'"]  # only SET TIME ZONE takes a typed value
            self._set(node["name"], ", ".join(values) if values else None, local=node.get("is_local", False))

    def _set(self, name: str, value: str | None, *, local: bool) -> None:
        if affects_results(name := name.lower()):
            self._local.pop(name, None)
            (self._local if local else self._lasting)[name] = value

    def _executed(self, node: Node) -> str | None:
        """Return the prepared statement with the arguments substituted for its parameters."""
        if node["name"] not in self._prepared:
            return None
        prepared = parse(self._prepared[node["name"]])[0].node["PrepareStmt"]
        arguments = dict(enumerate(node.get("params", ()), 1))
        for number, declared in enumerate(prepared.get("argtypes", ())[: len(arguments)], 1):
            arguments[number] = {"TypeCast": {"arg": arguments[number], "typeName": declared["TypeName"]}}
        for part in list(trees.parts(prepared["query"])):
            if argument := arguments.get(part.get("ParamRef", {}).get("number")):
                trees.replace(part, argument)
        return deparse_statement(prepared["query"])
