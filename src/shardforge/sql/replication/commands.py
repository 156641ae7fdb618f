"""Parses and runs the commands of a replication connection. Anything else on such a connection is SQL.

Source: PostgreSQL 15, chapter 55.4; src/backend/replication/repl_gram.y. PAUSE_SUBSCRIPTION and RESUME_SUBSCRIPTION are
ShardForge extensions.
"""

from __future__ import annotations

import re
from typing import Final

from shardforge.errors import QueryError, TransactionError, unsupported
from shardforge.ids import Timestamp
from shardforge.sql.catalog.passwords import system_identifier
from shardforge.sql.replication import pauses
from shardforge.sql.replication.decoder import Decoder
from shardforge.sql.replication.options import TEXT_MAX, is_on, options_of
from shardforge.sql.replication.pgoutput import LSN_FORM, lsn_of, lsn_text
from shardforge.sql.replication.sender import Sender
from shardforge.sql.replication.slots import SessionSlots
from shardforge.sql.session.results.outcome import Outcome, text_columns, typed_columns
from shardforge.sql.session.transaction import shared_snapshots
from shardforge.sql.session.transaction.control import TransactionControl, check_failed_block
from shardforge.sql.types import oids

_COMMAND: Final = re.compile(
    r"\s*(IDENTIFY_SYSTEM|(?:CREATE|DROP|READ|ALTER)_REPLICATION_SLOT|START_REPLICATION|BASE_BACKUP|TIMELINE_HISTORY"
    r"|(?:PAUSE|RESUME)_SUBSCRIPTION)\b"
)
_TOKEN: Final = re.compile(r"""'(?:[^']|'')*+'|"(?:[^"]|"")*+"|[\w/$]++|\S""")
_OLD_OPTIONS: Final = {"EXPORT_SNAPSHOT": "export", "NOEXPORT_SNAPSHOT": "nothing", "USE_SNAPSHOT": "use"}
_AUDIT_CLASSES: Final = {"START_REPLICATION": "READ", "CREATE_REPLICATION_SLOT": "DDL", "DROP_REPLICATION_SLOT": "DDL"}
_IDENTITY: Final = typed_columns(
    {"systemid": oids.TEXT, "timeline": oids.INT4, "xlogpos": oids.TEXT, "dbname": oids.TEXT}
)
_CREATED: Final = text_columns("slot_name", "consistent_point", "snapshot_name", "output_plugin")


def is_command(text: str) -> bool:
    """Whether a simple query is a replication command."""
    return _COMMAND.match(text) is not None


class _Words:
    """The remaining tokens of a command."""

    def __init__(self, text: str) -> None:
        if len(text) > TEXT_MAX:
            raise QueryError("the replication command is too long", "54000")
        self._tokens = _TOKEN.findall(text.strip().removesuffix(";"))[::-1]

    def take(self, word: str) -> bool:
        """Consume a keyword if it is next, and return whether it was."""
        found = self._tokens[-1:] == [word]
        del self._tokens[len(self._tokens) - found :]
        return found

    def value(self) -> str:
        """Consume and return the next name or constant. Raises: 42601."""
        token = self._tokens.pop() if self._tokens else ""
        if len(token) > 1 and token[0] in "'\"":
            return str(token[1:-1].replace(token[0] * 2, token[0]))
        if not token[:1].isalnum() and not token.startswith("_"):
            raise _syntax_error()
        return str(token.lower())

    def options(self) -> dict[str, str]:
        """Consume and return the options in parentheses, if there are any. Raises: 42601 if anything follows."""
        found: dict[str, str] = {}
        more = self.take("(")
        while more:
            name = self.value()
            if name in found:
                raise QueryError("conflicting or redundant options", "42601")
            found[name] = "on" if self._tokens[-1:] in ([","], [")"]) else self.value()
            more = self.take(",")
            if not more and not self.take(")"):
                raise _syntax_error()
        if self._tokens:
            raise _syntax_error()
        return found


def _syntax_error() -> QueryError:
    return QueryError("syntax error in replication command", "42601")


async def run(session: TransactionControl, text: str) -> Outcome | Sender:
    """Run a replication command. START_REPLICATION returns the `Sender` for its stream."""
    check_failed_block(session, None)
    if not session.in_block:
        shared_snapshots.end_exports(session)
    words = _Words(text)
    if session.settings.audit is not None and (command := _COMMAND.match(text)):
        await session.auditor.log_replication(_AUDIT_CLASSES.get(command[1], "MISC"), command[1], text)
    if words.take("IDENTIFY_SYSTEM"):
        words.options()
        system = await system_identifier(session.coordinator, writes=session.stale is None)
        stale = session.coordinator.stale
        now = await session.coordinator.oracle.next() if stale is None else stale.closed
        row = str(system), 1, lsn_text(now), session.database
        return Outcome("IDENTIFY_SYSTEM", _IDENTITY, [row])
    if words.take("CREATE_REPLICATION_SLOT"):
        return await _create(session, words)
    if words.take("DROP_REPLICATION_SLOT"):
        name, wait = words.value(), words.take("WAIT")
        words.options()
        await SessionSlots(session).drop(name, wait=wait)
        return Outcome("DROP_REPLICATION_SLOT")
    if words.take("START_REPLICATION"):
        return await _start(session, words)
    if words.take("PAUSE_SUBSCRIPTION"):
        name, position = words.value(), words.value()
        if words.options() or not LSN_FORM.fullmatch(position):
            raise _syntax_error()
        pause_state = await pauses.pause(session, name, lsn_of(position))
        return Outcome("PAUSE_SUBSCRIPTION", text_columns("place"), [(pause_state,)])
    if words.take("RESUME_SUBSCRIPTION"):
        name = words.value()
        if words.options():
            raise _syntax_error()
        await pauses.resume(session, name)
        return Outcome("RESUME_SUBSCRIPTION")
    raise unsupported(words.value().upper())


def physical() -> QueryError:
    """Return the error for a client that asks for physical replication."""
    return unsupported("physical replication", hint="Logical replication connects with replication=database.")


async def _create(session: TransactionControl, words: _Words) -> Outcome:
    name, temporary = words.value(), words.take("TEMPORARY")
    if not words.take("LOGICAL"):
        raise physical() if words.take("PHYSICAL") else _syntax_error()
    plugin, snapshot = words.value(), "export"
    while word := next(filter(words.take, (*_OLD_OPTIONS, "TWO_PHASE")), None):  # TWO_PHASE has no effect here
        snapshot = _OLD_OPTIONS.get(word, snapshot)
    options = words.options()
    snapshot = options.pop("snapshot", snapshot)
    if is_on(options, "failover"):
        raise unsupported("a slot with FAILOVER", hint="Every slot already survives the loss of a node.")
    if options.keys() - {"two_phase", "failover"} or snapshot not in _OLD_OPTIONS.values():
        raise QueryError("unrecognized option or value of CREATE_REPLICATION_SLOT", "22023")
    if (snapshot == "use") != session.in_block and snapshot != "nothing":
        where = "must be called inside" if snapshot == "use" else "must not be called inside"
        raise TransactionError(f"CREATE_REPLICATION_SLOT ... (SNAPSHOT '{snapshot}') {where} a transaction", "25001")
    if snapshot == "use":
        shared_snapshots.check_importing(session, session.savepoints)
    position = await SessionSlots(session).create(name, plugin, temporary=temporary)
    if snapshot == "use":
        await session.transaction().read_at(position)
    exported = shared_snapshots.export(session, position) if snapshot == "export" else None
    return Outcome("CREATE_REPLICATION_SLOT", _CREATED, [(name, lsn_text(position), exported, plugin)])


async def _start(session: TransactionControl, words: _Words) -> Sender:
    name = words.value() if words.take("SLOT") else ""
    if not (name and words.take("LOGICAL")):
        raise physical()
    start_lsn, options = words.value(), words.options()
    if not LSN_FORM.fullmatch(start_lsn):
        raise _syntax_error()
    if session.in_block:
        raise TransactionError("START_REPLICATION cannot run inside a transaction block", "25001")
    slots = SessionSlots(session)
    slot = await slots.take(name)
    try:
        plugin_options = options_of(session.catalog, options)
        if lsn_of(start_lsn) > await session.coordinator.oracle.next():
            raise QueryError(f"position {start_lsn.upper()} is ahead of this cluster's current position", "22023")
        decoder = await Decoder.open(session, plugin_options, slot, Timestamp(lsn_of(start_lsn)))
        return Sender(session, slots, slot, decoder)
    except BaseException:
        slots.give_back(slot)
        raise
