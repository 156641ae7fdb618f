"""Defines the printer's state, and the steps that all constructs share: dispatch, casts, parentheses and line breaks.

A `Printer` turns the parse tree of one stored definition, such as a view, back into SQL. Each module of the package
registers the expression nodes that it prints, with `@prints`. These handlers print their operands through
`Printer.term`, or through `shown` and `hidden`, which respectively write out and omit an implicit cast.

Source: PostgreSQL 15, src/backend/utils/adt/ruleutils.c (get_coercion_expr, get_const_expr, appendContextKeyword).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Any, Final, NamedTuple

from shardforge.errors import unsupported
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind import BindEnvironment, tree
from shardforge.sql.bind.definitions import BY_PATH, Definition
from shardforge.sql.bind.dispatch import bind
from shardforge.sql.bind.expressions.coercion import Coercion, can_coerce, pathway
from shardforge.sql.bind.expressions.constants import value_of
from shardforge.sql.bind.expressions.rows import fields_of, known_fields
from shardforge.sql.bind.expressions.user_casts import applied_cast, considered_casts
from shardforge.sql.bind.scope import Node, Scope, Shared
from shardforge.sql.catalog.collations import collatable
from shardforge.sql.catalog.object_names import collation_name
from shardforge.sql.stored.printer.range_names import RangeNames
from shardforge.sql.stored.printer.terms import Kind, Term
from shardforge.sql.stored.shown import Reader
from shardforge.sql.types import oids
from shardforge.sql.types.base import StoredTextSettings
from shardforge.sql.types.registry import output_function

STEP: Final = 8
"""The indentation of a query's contents."""
HALF_STEP: Final = 4
BREAK: Final = "\0"
"""Marks a line break, before which trailing spaces are removed. SQL text never contains this character."""
_INDENT_MAX: Final = 40
_ANY_ROW: Final = (oids.RECORD, oids.RECORD_ARRAY)


class Style(NamedTuple):
    """The layout options of a printed definition."""

    pretty: bool = False
    """Whether to omit parentheses that precedence makes redundant."""
    lines: bool = True
    """Whether each clause starts a new line."""
    width: int = 0
    """The column at which select lists and FROM lists wrap. Negative means never."""
    exact: bool = False
    """Whether the text will be bound again.

    The session's formats are then not used, because they could lose digits or make a time zone ambiguous.
    """


@dataclass(frozen=True, slots=True)
class _ExactFormats(StoredTextSettings):
    """The output formats of the `exact` style. Enum labels and reg* constants still use the session's names."""

    catalog: Any = None


type Handler = Callable[[Printer, Node], Term]
_handlers: dict[str, Handler] = {}


def prints(name: str) -> Callable[[Handler], Handler]:
    """Register the decorated function for nodes of this name."""

    def register(handler: Handler) -> Handler:
        _handlers[name] = handler
        return handler

    return register


def quoted(text: str) -> str:
    """A string literal that assumes standard_conforming_strings."""
    return "'" + text.replace("'", "''") + "'"


def finished(text: str) -> str:
    """Convert the BREAK markers in printed text to newlines."""
    *lines, last = text.split(BREAK)
    return "".join(line.rstrip(" ") + "\n" for line in lines) + last


class Printer:
    """Prints the nodes of one definition that was bound in `env`. `stored` means it was bound as stored text."""

    def __init__(
        self, reader: Reader, env: BindEnvironment, style: Style, definition: Definition = BY_PATH, *, stored: bool
    ) -> None:
        assert env.meanings is not None, "the binder has noted what the nodes mean"
        self.reader = reader
        self.style = style
        self.meanings = env.meanings
        self.ranges = RangeNames(self.meanings)
        self.writer_scope = Scope(Shared(replace(env, meanings=None)))
        """Resolves names as they were resolved when the definition was created."""
        self.writer_scope.shared.silent = int(stored)
        self.writer_scope.shared.definition = definition
        self.writer_scope.shared.shapes = self.meanings.shapes
        self.reader_scope = Scope(Shared(BindEnvironment(reader.catalog, reader.search_path, reader.settings)))
        """Resolves names as they will be resolved when the printed text is read."""
        self.indent = 0
        self.qualifies = True
        """Whether columns are qualified with the names of their FROM items."""
        self.in_domain = False
        """Whether the only column is the VALUE of a domain's check."""
        self.routine = ""
        self.parameters: Sequence[str] = ()
        """`routine` is the name of the routine whose body is printed, and `parameters` names its input parameters."""

    # ---- expressions -----------------------------------------------------------------------------

    def value(self, node: Node) -> tree.Expression:
        """The bound form of an expression node."""
        known = self.meanings.values.get(id(next(iter(node.values()))))
        return bind(self.writer_scope, node) if known is None else known  # the binder skips some constants

    def term(self, node: Node) -> Term:
        """Print an expression in its own type."""
        yield_point()
        ((name, inner),) = node.items()
        if id(inner) in self.meanings.replacements:
            return self.term(self.meanings.replacements[id(inner)])
        handler = _handlers.get(name)
        if handler is None:
            raise unsupported(f"printing {name}")
        return handler(self, inner)

    def placed(self, node: Node) -> tree.Expression:
        """The bound form of a node, after coercion to the type that its context requires."""
        value = self.value(node)
        return self.meanings.conversions.get(id(value), (value, value))[1]

    def shown(self, node: Node) -> Term:
        """Print an expression coerced to its context's type, with the implicit cast written out."""
        return self.converted(node, self.placed(node), keeps_domain=True)

    def hidden(self, node: Node) -> Term:
        """Print an expression without its context's implicit cast. An untyped literal still shows its resolved type."""
        return self.shown(node) if self.value(node).type == oids.UNKNOWN else self.term(node)

    def converted(self, node: Node, made: tree.Expression, *, keeps_domain: bool = False) -> Term:
        """Print an expression as the binder converted it, with the cast written out."""
        source = self.value(node).type
        if "CollateClause" in node:  # a cast goes below COLLATE
            inner = node["CollateClause"]["arg"]
            literal = self.value(inner).type == oids.UNKNOWN
            inner_term = self.shown(inner) if literal else self.converted(inner, made, keeps_domain=keeps_domain)
            read_as = self.placed(inner).type
            return self.collated(inner_term, node) if read_as == oids.UNKNOWN or collatable(read_as) else inner_term
        if source == oids.UNKNOWN and "A_Const" in node:
            return self.literal(node["A_Const"], made)
        term = self.term(node)
        if source == made.type:
            return term if keeps_domain or not term.domain else self.cast(term, source, source)
        casts = considered_casts(self.writer_scope.shared)
        implicit = made.type not in _ANY_ROW and source not in _ANY_ROW and can_coerce(source, made.type, casts)
        return self.cast(term, source, made.type) if implicit else term

    def field_names(self, row: tree.Expression) -> dict[str, str]:
        """Map the field names that the definition uses to the fields' current names."""
        shared = self.writer_scope.shared
        pairs = zip(known_fields(shared, row) or (), fields_of(shared, row) or (), strict=True)
        return {known[0]: now[0] for known, now in pairs if known[0]}

    def listed(self, nodes: Iterable[Node]) -> str:
        """A comma-separated list of expressions, with their implicit casts."""
        return ", ".join(self.shown(node).text for node in nodes)

    def cast(self, term: Term, source: int, target: int, typmod: int = -1, domain: int = 0) -> Term:
        """`term::type`."""
        name = self.reader.type_name(domain or target, -1 if domain else typmod)
        if term.kind is Kind.CONSTANT and source == target and not domain:
            return Term(f"{term.core}::{name}", Kind.CALL)
        text = self.operand(term, Kind.OPEN) if self.style.pretty else f"({term.text})"
        by_function = typmod >= 0 or self._calls_function(source, target)
        kind = Kind.CALL if by_function and not domain else Kind.CLOSED if term.is_closed else Kind.OPEN
        return Term(f"{text}::{name}", kind, domain=domain)

    def _calls_function(self, source: int, target: int) -> bool:
        """Whether PostgreSQL casts between these types with a function."""
        shared = self.writer_scope.shared
        own = (applied_cast(shared, (source, target), context) for context in Coercion)
        if (found := next(filter(None, own), None)) is not None:
            return found.value == "f"
        cast_path = pathway(target, source, Coercion.EXPLICIT, None)
        return cast_path.kind == "function" and not cast_path.is_binary

    def collated(self, term: Term, node: Node) -> Term:
        """`term COLLATE name`, from a CollateClause."""
        bound = self.value(node)
        assert isinstance(bound, tree.Collated), "collations are applied when the whole statement is bound"
        name = collation_name(self.reader.catalog, bound.collation, self.reader.search_path)
        return Term(self.enclosed(f"{self.operand(term, Kind.OPEN)} COLLATE {name}"), Kind.OPEN)

    def literal(self, constant: Node, made: tree.Expression) -> Term:
        """Print an A_Const as a constant of the type that it resolved to."""
        oid = made.type
        if constant.get("isnull"):
            return Term(f"NULL::{self.reader.type_name(oid)}", Kind.CONSTANT, "NULL")
        if isinstance(made, tree.Const | tree.RowExpr) and oid != oids.UNKNOWN:
            settings: Any = self.reader.settings
            formats: Any = _ExactFormats(catalog=settings.catalog) if self.style.exact else settings
            text = output_function(oid, formats)(value_of(made))
        else:
            text = constant["sval"].get("sval", "")
        if oid == oids.BOOL:
            bare = "true" if text == "t" else "false"
        elif text[:1].isdigit() and (oid == oids.INT4 or (oid == oids.NUMERIC and "." in text)):
            bare = text
        else:
            label = "" if oid == oids.UNKNOWN else f"::{self.reader.type_name(oid)}"
            return Term(quoted(text) + label, Kind.CONSTANT, quoted(text))
        return Term(bare, Kind.CONSTANT, bare)

    # ---- parentheses -----------------------------------------------------------------------------

    def enclosed(self, text: str) -> str:
        """Parenthesize an operator construct, unless the style is pretty."""
        return text if self.style.pretty else f"({text})"

    def operand(self, term: Term, outer: Kind, operator: str = "", *, first: bool = False) -> str:
        """Print an operand. The pretty style adds parentheses where precedence requires them."""
        needed = self.style.pretty and not term.binds_inside(outer, operator, first=first)
        return f"({term.text})" if needed else term.text

    # ---- lines -----------------------------------------------------------------------------------

    def line(self, text: str = "", *, outward: int = 0, inward: int = 0) -> str:
        """Start a new line with `text`, offset from the current indentation."""
        if not self.style.lines:
            return text
        level = max(self.indent - outward, 0)
        if level >= _INDENT_MAX:  # deep nesting wraps back to the margin, to limit the text's size
            level = (_INDENT_MAX + (level - _INDENT_MAX) // HALF_STEP) % _INDENT_MAX
        return BREAK + " " * (level + inward) + text

    def clause(self, keyword: str, inward: int = 0) -> str:
        """Start a clause on a new line, aligned with the start of its statement."""
        return self.line(keyword, outward=STEP, inward=inward)

    @contextmanager
    def indented(self, amount: int) -> Iterator[None]:
        """Increase the indentation within the block."""
        self.indent += amount
        try:
            yield
        finally:
            self.indent -= amount

    @contextmanager
    def qualifying(self, qualifies: bool) -> Iterator[None]:
        """Turn the qualification of columns on or off within the block."""
        before, self.qualifies = self.qualifies, qualifies
        try:
            yield
        finally:
            self.qualifies = before

    def appended(self, text: str, item: str, *, breaks: bool = False) -> str:
        """The separator between `text` and the next list item. With `breaks`, the item always starts a new line."""
        if self.style.width < 0 or item.startswith(BREAK):
            return ", "
        used = len(text) - text.rfind(BREAK) - 1 + len(", ")
        return ", " + self.clause("", HALF_STEP) if breaks or used + len(item) > self.style.width else ", "
