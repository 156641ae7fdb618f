"""Compiles XMLELEMENT and related expressions, which build XML text, and XMLTABLE, which turns XML into rows."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind import tree
from shardforge.sql.bind.expressions.coercion import category
from shardforge.sql.execute.expressions.core import Function, Layout, compile_expression, compiles
from shardforge.sql.functions.xml.document import ROOT, read_document
from shardforge.sql.functions.xml.path import Evaluator
from shardforge.sql.functions.xml.path_syntax import Term, parse_path
from shardforge.sql.functions.xml.queries import column_text
from shardforge.sql.functions.xml.values import attribute, element_text, joined, text_writer, with_declaration
from shardforge.sql.types import oids
from shardforge.sql.types.xml import parse_xml, problem_of

type Make = Callable[[tree.XmlValue, Sequence[Any], Sequence[Any]], Any]


def _element(node: tree.XmlValue, named: Sequence[Any], arguments: Sequence[Any]) -> str:
    attributes = [attribute(name, text) for name, text in zip(node.names, named, strict=True) if text is not None]
    return element_text(node.name, attributes, [text for text in arguments if text is not None])


def _forest(node: tree.XmlValue, named: Sequence[Any], arguments: Sequence[Any]) -> str | None:
    found = [f"<{name}>{text}</{name}>" for name, text in zip(node.names, named, strict=True) if text is not None]
    return "".join(found) if found else None


def _concat(node: tree.XmlValue, named: Sequence[Any], arguments: Sequence[Any]) -> str | None:
    found = [text for text in arguments if text is not None]
    return joined(found) if found else None


def _parse(node: tree.XmlValue, named: Sequence[Any], arguments: Sequence[Any]) -> str | None:
    return None if arguments[0] is None else parse_xml(arguments[0])


def _document(node: tree.XmlValue, named: Sequence[Any], arguments: Sequence[Any]) -> str | None:
    if arguments[0] is None:
        return None
    problem = problem_of(arguments[0], document=True)
    if problem and node.kind == "document":
        raise QueryError("not an XML document", "2200L")
    if problem:
        raise QueryError("invalid XML document", "2200M", detail=problem)
    return parse_xml(arguments[0])


def _is_document(node: tree.XmlValue, named: Sequence[Any], arguments: Sequence[Any]) -> bool | None:
    return None if arguments[0] is None else not problem_of(arguments[0], document=True)


def _instruction(node: tree.XmlValue, named: Sequence[Any], arguments: Sequence[Any]) -> str | None:
    if node.name.lower() == "xml":
        raise QueryError(
            "invalid XML processing instruction",
            "42601",
            detail='XML processing instruction target name cannot be "xml".',
        )
    if not arguments:
        return f"<?{node.name}?>"
    if arguments[0] is None:
        return None
    if "?>" in arguments[0]:
        detail = 'XML processing instruction cannot contain "?>".'
        raise QueryError("invalid XML processing instruction", "2200T", detail=detail)
    return f"<?{node.name} {arguments[0].lstrip(' ')}?>"


def _root(node: tree.XmlValue, named: Sequence[Any], arguments: Sequence[Any]) -> str | None:
    text, version, choice = arguments
    return None if text is None else with_declaration(text, version or "", ("yes", "no", "", None)[choice])


_MAKERS: dict[str, Make] = {
    "element": _element,
    "forest": _forest,
    "concat": _concat,
    "parse": _parse,
    "parse document": _document,
    "document": _document,
    "is document": _is_document,
    "pi": _instruction,
    "root": _root,
}


@compiles(tree.XmlValue)
def _xml_value(expression: tree.XmlValue, layout: Layout) -> Function:
    make = _MAKERS[expression.kind]
    builds = expression.kind in ("element", "forest")
    escaped = expression.kind == "forest"

    def compiled(args: Sequence[tree.Expression], *, escape: bool) -> list[Function]:
        return [_as_text(arg, layout, escape=escape) if builds else compile_expression(arg, layout) for arg in args]

    named, arguments = compiled(expression.named, escape=escaped), compiled(expression.args, escape=True)
    return lambda row, ctx: make(expression, [f(row, ctx) for f in named], [f(row, ctx) for f in arguments])


def _as_text(arg: tree.Expression, layout: Layout, *, escape: bool) -> Function:
    value = compile_expression(arg, layout)
    write = text_writer(arg.type, escape=escape and arg.type != oids.XML)

    def text(row: Any, ctx: Any) -> str | None:
        found = value(row, ctx)
        return None if found is None else write(ctx.eval.settings, found)

    return text


def xml_table(node: tree.XmlTable) -> Callable[[Any, Any], Iterator[Any]]:
    """Return a function that produces the rows of an XMLTABLE, or bare values if it has one column."""
    document, row_path = compile_expression(node.document, {}), compile_expression(node.path, {})
    uris = [compile_expression(uri, {}) for uri in node.uris]
    columns = [_Column(column) for column in node.columns]

    def table(row: Any, ctx: Any) -> Iterator[Any]:
        text = document(row, ctx)
        if text is None:
            return
        evaluator = Evaluator(read_document(text), _namespaces(node.prefixes, [uri(row, ctx) for uri in uris]))
        of_rows = _parsed(row_path(row, ctx), "row", "42601")
        paths = [column.path(ctx) for column in columns]
        found = evaluator.at(ROOT, of_rows)
        for number, current in enumerate(found if isinstance(found, list) else (), 1):
            yield_point()
            values = [
                number if path is None else column.value(evaluator, current, path, ctx)
                for column, path in zip(columns, paths, strict=True)
            ]
            yield values if len(values) > 1 else values[0]

    return table


def _namespaces(prefixes: Sequence[str], uris: Sequence[Any]) -> dict[str, str]:
    if None in uris:
        raise QueryError("namespace URI must not be null", "22004")
    if "" in prefixes:
        raise QueryError("DEFAULT namespace is not supported", "0A000")
    return dict(zip(prefixes, uris, strict=True))


def _parsed(path: str | None, what: str, sqlstate: str) -> Term:
    if path is None:
        raise QueryError(f"{what} filter expression must not be null", "22004")
    if not path:
        raise QueryError(f"{what} path filter must not be empty string", "22000")
    return parse_path(path, sqlstate)


class _Column:
    """A column of XMLTABLE. Its path is evaluated once per document, and its default for each row that needs it."""

    def __init__(self, node: tree.XmlColumn) -> None:
        self._node = node
        self._is_number = category(node.type) == "N"
        self._path, self._read, self._default = (
            compile_expression(part or tree.Const(None, oids.TEXT), {}) for part in (node.path, node.read, node.default)
        )

    def path(self, ctx: Any) -> Term | None:
        return None if self._node.path is None else _parsed(self._path((), ctx), "column", "22000")

    def value(self, evaluator: Evaluator, current: int, path: Term, ctx: Any) -> Any:
        found, is_xml = evaluator.at(current, path), self._node.type == oids.XML
        text = column_text(evaluator.document, found, is_xml=is_xml, is_number=self._is_number)
        value = self._default((), ctx) if text is None else self._read((text,), ctx)
        if value is None and self._node.not_null:
            raise QueryError(f'null is not allowed in column "{self._node.name}"', "22004")
        return value
