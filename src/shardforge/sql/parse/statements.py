"""Parses a script into statements, each with a libpg_query tree whose locations are relative to its own text.

A statement in a longer script is reparsed by itself, so that its tree depends only on its text and can be cached by it.
Invalid SQL raises QueryError 42601 with PostgreSQL's message and position.

Parsing must not stall the event loop. A long text is therefore parsed on a thread, and a large tree is decoded from
JSON in parts. With `with_literal_rows`, long lists of literals bypass the parser (`literal_rows`).
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from json import JSONDecoder
from typing import Any, NamedTuple

import msgspec

from shardforge.errors import QueryError, abridged, too_deep
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import free_tree_later, on_thread, yield_point
from shardforge.sql.parse.lexemes import lexemes, without_comments
from shardforge.sql.parse.libpg_query import SyntaxFailure, parse_json
from shardforge.sql.parse.literal_rows import Marked, marked, may_be_long_dml
from shardforge.sql.parse.long_values import LongValues
from shardforge.sql.parse.newer_keywords import parsed_with_names
from shardforge.sql.types.json import windows
from shardforge.sql.types.json.long_trees import LongList

type Node = dict[str, Any]

_EXPRESSION_PREFIX = "SELECT "
_TYPE_PREFIX = "SELECT NULL::"
_AS_OF = re.compile(r"\bas\s+of\s+system\s+time\b", re.IGNORECASE)
_SHOW_SHARDS = re.compile(r"\s*show\s+shards\s+from\s+(table\b.*?)[\s;]*", re.IGNORECASE | re.DOTALL | re.ASCII)
_SHARDS = re.compile("shards", re.IGNORECASE | re.ASCII)
_GRAMMAR_ERRORS = {
    "CREATE SCHEMA IF NOT EXISTS cannot include schema elements": "0A000",
    "MATCH PARTIAL not yet implemented": "0A000",
    "a column list with SET ": "0A000",
    "constraints cannot be altered to be NOT VALID": "0A000",
    "current database cannot be changed": "0A000",
    "column number must be in range": "22023",
    "only string constants are supported in JSON_TABLE": "0A000",
    "unrecognized JSON encoding": "22023",
    "unrecognized partitioning strategy": "22023",
}
"""The SQLSTATEs of grammar errors other than 42601, by message prefix."""
_AS_OF_HINT = "AS OF is not supported. For a historical read, use SET shardforge.as_of_system_time = '-10s'."


@dataclass(frozen=True, slots=True)
class Statement:
    """One statement. `node` has a single key, the node type. `offset` is its character offset in the script."""

    node: Node
    text: str
    offset: int = 0
    marked: Marked | None = None
    """If the tree holds long lists in compact form: those lists, and the text without them (`literal_rows`)."""


class _LongStatement(Statement):
    """A statement whose tree is freed incrementally."""

    __slots__ = ()

    def __del__(self) -> None:
        free_tree_later(self.node)


def _statement(node: Node, text: str, offset: int = 0) -> Statement:
    return (Statement if len(text) <= LONG_TEXT else _LongStatement)(with_outer_into(node), text, offset)


def with_outer_into(node: Node) -> Node:
    """Move the INTO clause of a set operation to the top. The grammar attaches it to the first SELECT."""
    path = [node.get("SelectStmt", {})]
    while "larg" in path[-1]:
        path.append(path[-1]["larg"])
    if len(path) == 1 or "intoClause" not in path[-1]:
        return node
    select = dict(path.pop())
    into = select.pop("intoClause")
    for outer in reversed(path):
        select = {**outer, "larg": select}
    return {"SelectStmt": {**select, "intoClause": into}}


class _RawStatement(msgspec.Struct):
    stmt: msgspec.Raw
    stmt_location: int = 0
    stmt_len: int = 0


class _ReadStatement(NamedTuple):
    """Like `_RawStatement`, for a very large tree that was already decoded, a window of the JSON text at a time."""

    stmt: Node
    stmt_location: int = 0
    stmt_len: int = 0


_Found = _RawStatement | _ReadStatement


class _Tree(msgspec.Struct):
    stmts: list[_RawStatement]


_decode = msgspec.json.Decoder(_Tree).decode
_decode_object = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_decode_list = msgspec.json.Decoder(list[msgspec.Raw]).decode

_NODE_NAME = re.compile(rb'\{"([A-Z]\w*)":')
"""Matches the start of a node's JSON object. Field names, unlike node types, start with a lowercase letter."""
LONG_TEXT = 10_000
"""Size in bytes of a text that parses in a millisecond or two. Longer texts are parsed on a thread."""
_DECODE_BYTES_MAX = 100_000
"""Maximum bytes of a tree decoded in one call, which takes about two milliseconds."""
_SKIMMED_AT_ONCE = 2_000_000
"""Maximum bytes of a tree split into parts by one call, about three milliseconds. Larger ones are read in windows."""
_WITH_LISTS = frozenset({"SelectStmt", "InsertStmt", "UpdateStmt", "DeleteStmt"})
"""The statement types whose trees only the binder reads, and which can therefore hold compact lists."""
_SPLIT_DEPTH = 12
"""The depth to which a tree is split, enough to reach the items of VALUES, IN and OR. Each level rescans the tree."""


def _decoded(data: bytes | msgspec.Raw | memoryview, levels: int = _SPLIT_DEPTH) -> Any:
    """Decode a tree from JSON. A large one is decoded in parts, with a yield between them."""
    view = memoryview(data)
    yield_point()
    if len(view) <= _DECODE_BYTES_MAX or not levels or view[0] == ord('"'):  # a long string is one part
        return msgspec.json.decode(view)
    if view[0] == ord("{"):
        named = _NODE_NAME.match(view)
        if named is not None:  # the object has a single key, so no need to scan for its end
            return {named[1].decode(): _decoded(view[named.end() : -1], levels - 1)}
        return {key: _decoded(value, levels - 1) for key, value in _decode_object(data).items()}
    return [_decoded(value, levels - 1) for value in _decode_list(data)]


def char_position(text: str, location: int) -> int:
    """The 1-based character position of a byte offset into `text`; 0 for no location."""
    if location < 0:
        return 0
    if text.isascii():
        return location + 1
    return len(text.encode("utf-8")[:location].decode("utf-8", "ignore")) + 1


def _parsed(encoded: bytes) -> bytes | SyntaxFailure:
    return on_thread(parse_json, encoded) if len(encoded) > LONG_TEXT else parse_json(encoded)


def _retry_parse(text: str, failure: SyntaxFailure) -> bytes | SyntaxFailure:
    """Retry a text that might have failed only due to a comment or a newer keyword. Returns the tree or the failure."""
    blanked = without_comments(text)
    result = failure if blanked == text else _parsed(sliced.encoded(blanked, "surrogatepass"))
    if isinstance(result, SyntaxFailure):
        result = parsed_with_names(blanked, result, _parsed)
    if isinstance(result, SyntaxFailure) and result.position and len(blanked) != len(text):
        location = len(sliced.encoded(blanked[: result.position - 1], "surrogatepass"))
        before = sliced.encoded(text, "surrogatepass")[:location].decode(errors="surrogatepass")
        return SyntaxFailure(result.message, len(before) + 1)
    return result


def _tree(text: str, encoded: bytes) -> Sequence[_Found]:
    if b"\0" in encoded:
        raise QueryError('invalid byte sequence for encoding "UTF8": 0x00', "22021")
    result = _parsed(encoded)
    if isinstance(result, SyntaxFailure):
        result = _retry_parse(text, result)
    if isinstance(result, SyntaxFailure):
        hint = (
            _AS_OF_HINT
            if _AS_OF.search(text, max(result.position - sliced.SMALL, 0), result.position + sliced.SMALL)
            else ""
        )
        raise QueryError(result.message, _sqlstate(text, result), position=result.position, hint=hint)
    return _decode(result).stmts if len(result) <= _SKIMMED_AT_ONCE else _decode_in_windows(result)


def _sqlstate(text: str, failure: SyntaxFailure) -> str:
    """The SQLSTATE of a grammar error, which libpg_query does not report."""
    message = failure.message
    if message == "invalid Unicode escape":  # a syntax error only in a U&'' string
        start = next((one.start for one in lexemes(text) if one.end >= failure.position), 0)
        return "22025" if text[start] in "eE" else "42601"
    return next((sqlstate for start, sqlstate in _GRAMMAR_ERRORS.items() if message.startswith(start)), "42601")


def _decode_in_windows(tree: bytes) -> Sequence[_Found]:
    try:
        found = windows.decoded(JSONDecoder(), sliced.decoded(tree))["stmts"]
    except RecursionError:
        raise too_deep() from None
    return LongList(_ReadStatement(**statement) for statement in found)


def _node(raw: _Found) -> Node:
    if isinstance(raw, _ReadStatement):
        return raw.stmt
    try:
        node: Node = _decoded(raw.stmt)
    except RecursionError:
        raise too_deep() from None
    return node


def parse(text: str, *, with_literal_rows: bool = False) -> list[Statement]:
    """The statements of a script, in order, omitting empty ones.

    With `with_literal_rows`, long lists of literals can be returned in compact form (`literal_rows`). Use it only for
    statements that will be bound.
    """
    if (
        with_literal_rows
        and (len(text) > LONG_TEXT or may_be_long_dml(text))
        and (found_lists := _parse_marked(text)) is not None
    ):
        return found_lists
    encoded = sliced.encoded(text, "surrogatepass")
    shown = _SHOW_SHARDS.fullmatch(without_comments(text)) if len(text) <= LONG_TEXT and _SHARDS.search(text) else None
    if shown is not None:
        return [_show_shards(text, shown[1])]
    found = _tree(text, encoded)
    if len(found) == 1 and not found[0].stmt_location and not found[0].stmt_len:
        return [_statement(_node(found[0]), text)]
    statements = []
    offset = end = 0
    for raw in found:
        start = raw.stmt_location
        offset += len(encoded[end:start].decode("utf-8"))
        end = start + raw.stmt_len if raw.stmt_len else len(encoded)
        part = encoded[start:end]
        part_text = part.decode("utf-8")
        node = _node(raw if start == 0 else _tree(part_text, part)[0])
        statements.append(_statement(node, part_text, offset))
        offset += len(part_text)
    return statements


def _parse_marked(text: str) -> list[Statement] | None:
    """Parse a text with its long lists replaced by marks. None if the full text must be parsed instead."""
    short = marked(text)
    if short is None:
        return None
    try:
        found = parse(short.text)
    except QueryError:  # reparse in full to get the right position
        return None
    statements, unplaced, growth = [], len(short.lists), 0
    for each in found:
        marks = sum(mark in each.text for mark in short.lists)
        if not marks:
            statements.append(replace(each, offset=each.offset + growth))
            continue
        restored = short.restored(each.node, each.text) if each.node.keys() <= _WITH_LISTS else None
        if restored is None:
            return None
        statements.append(Statement(restored[0], restored[1], each.offset + growth, restored[2]))
        growth += len(restored[1]) - len(each.text)
        unplaced -= marks
    return None if unplaced else statements


def value_lists(values: LongValues) -> list[Node]:
    """The parser's own nodes for the rows of a long VALUES, with their locations in the statement."""
    text = "VALUES(".rjust(values.location) + values.text + ")"
    lists: list[Node] = _node(_tree(text, sliced.encoded(text, "surrogatepass"))[0])["SelectStmt"]["valuesLists"]
    return lists


def _show_shards(text: str, table: str) -> Statement:
    """Parse SHOW SHARDS FROM TABLE, which is not in PostgreSQL's grammar. The text after FROM is a TABLE query."""
    query = _node(_tree(table, table.encode("utf-8", "surrogatepass"))[0])
    relation = query["SelectStmt"]["fromClause"][0]["RangeVar"]
    return Statement({"VariableShowStmt": {"name": "shards", "relation": relation}}, text)


@lru_cache(maxsize=1024)
def parse_expression(text: str) -> Node:
    """The tree of one scalar expression, such as a stored default. The tree is shared: do not change it."""
    node = parse(_EXPRESSION_PREFIX + text)[0].node
    target: Node = node["SelectStmt"]["targetList"][0]["ResTarget"]["val"]
    return target


@lru_cache(maxsize=1024)
def parse_query(text: str) -> Node:
    """The tree of one stored query, such as a view's. The tree is shared: do not change it."""
    return parse(text)[0].node


def parse_type_name(text: str) -> Node:
    """The TypeName node of a type written as SQL, such as `numeric(10,2)[]`."""
    try:
        statements = parse(sliced.enclosed(_TYPE_PREFIX, [text], "", ""))
        (target,) = statements[0].node["SelectStmt"]["targetList"]
        name: Node = target["ResTarget"]["val"]["TypeCast"]["typeName"]
    except QueryError, ValueError, KeyError, IndexError:
        raise QueryError(f'invalid type name "{abridged(text)}"', "42601") from None
    return name


def range_vars(tree: Node, *, targets: bool = False) -> Iterator[Node]:
    """Yield each RangeVar of a parse tree: the name of a relation, or of a WITH query.

    The parser does not wrap the targets of INSERT, UPDATE, DELETE and MERGE, so they count only with `targets`.
    """
    pending: list[object] = [tree]
    while pending:
        part = pending.pop()
        if isinstance(part, dict):
            if "RangeVar" in part:
                yield part["RangeVar"]
            elif targets and "relname" in part.get("relation", ()):
                yield part["relation"]
            pending.extend(reversed(part.values()))
        elif isinstance(part, list):
            pending.extend(reversed(part))
