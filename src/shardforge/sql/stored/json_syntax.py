"""Prints SQL/JSON expressions as PostgreSQL 18 does, for stored expressions, views and EXPLAIN. PURE."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from shardforge.sql.bind import tree
from shardforge.sql.bind.expressions.coercion import category
from shardforge.sql.bind.tree import sqljson
from shardforge.sql.catalog.quoting import quote_identifier, quote_literal
from shardforge.sql.types import oids
from shardforge.sql.types.json.jsonpath import format_path


def spaced(*parts: str) -> str:
    """Join the non-empty parts with spaces."""
    return " ".join(filter(None, parts))


def predicate_text(node: sqljson.JsonTest) -> str:
    """The text that follows the operand of IS JSON."""
    return spaced("IS JSON", node.kind.removeprefix("ANY"), "WITH UNIQUE KEYS" * node.unique)


def options_text(*, is_object: bool, skips_nulls: bool, unique: bool) -> str:
    """The non-default options of a constructor or an aggregate."""
    nulls = "ABSENT ON NULL" * skips_nulls if is_object else "NULL ON NULL" * (not skips_nulls)
    return spaced(nulls, "WITH UNIQUE KEYS" * unique)


@dataclass(frozen=True, slots=True)
class JsonSyntax:
    """Prints bound SQL/JSON nodes.

    `show` prints an operand, and `type_name` a type from its oid, modifier and domain.
    """

    show: Callable[[tree.Expression], str]
    type_name: Callable[[int, int, int], str]

    def text(self, node: sqljson.JsonExpression) -> str:
        """Print an SQL/JSON expression."""
        match node:
            case sqljson.JsonInput():
                return self.value(node)
            case sqljson.JsonTest():
                return f"({self.show(node.arg)} {predicate_text(node)})"
            case sqljson.JsonOutput(arg=sqljson.JsonConstructor() as constructor):
                return self._constructor(constructor, node)
            case sqljson.JsonOutput():
                return self.show(node.arg)  # in a plan, the column of an aggregate
        assert isinstance(node, sqljson.JsonQuery), "constructors and tables do not stand alone"
        result = node.result
        clauses = spaced(
            self.path(node.path),
            f"PASSING {', '.join(self.variables(node.variables))}" if node.variables else "",
            "" if result.function == "JSON_EXISTS" else self.returning(result),
            self._result(result),
        )
        return f"{result.function}({self.value(node.document)}, {clauses})"

    def value(self, node: tree.Expression) -> str:
        """An operand with its FORMAT."""
        return spaced(self.show(node.arg), node.format) if isinstance(node, sqljson.JsonInput) else self.show(node)

    def path(self, node: tree.Expression) -> str:
        """A JSON path. A constant path is printed without a cast."""
        if not isinstance(node, tree.Const):
            return self.show(node)
        return "NULL" if node.value is None else quote_literal(format_path(node.value))

    def variables(self, variables: Sequence[sqljson.JsonVariable]) -> list[str]:
        """The entries of PASSING."""
        return [f"{self.value(one.arg)} AS {quote_identifier(one.name)}" for one in variables]

    def returning(self, node: sqljson.JsonOutput | sqljson.JsonResult) -> str:
        """The RETURNING clause. Its FORMAT is printed only for jsonb, as FORMAT JSON is the default for other types."""
        words = node.format if (node.domain or node.type) == oids.JSONB else ""
        return spaced("RETURNING", self.type_name(node.type, node.typmod, node.domain), words)

    def column(self, node: sqljson.JsonColumn) -> str:
        """A column of JSON_TABLE."""
        name, result = quote_identifier(node.name), node.result
        if result is None or node.path is None:
            return f"{name} FOR ORDINALITY"
        return spaced(
            name,
            self.type_name(result.type, result.typmod, result.domain),
            "EXISTS" * (result.function == "JSON_EXISTS"),
            "FORMAT JSON" * (result.function == "JSON_QUERY" and category(result.type) == "S"),
            f"PATH {self.path(node.path)}",
            self._result(result),
        )

    def _constructor(self, node: sqljson.JsonConstructor, output: sqljson.JsonOutput) -> str:
        parts = [self.value(arg) for arg in node.args]
        if node.is_object:
            parts = [f"{key} : {value}" for key, value in zip(parts[::2], parts[1::2], strict=True)]
        options = options_text(is_object=node.is_object, skips_nulls=node.skips_nulls, unique=node.unique)
        name = "JSON_OBJECT" if node.is_object else "JSON_ARRAY"
        return f"{name}({', '.join(parts)} {spaced(options, self.returning(output))})"

    def _result(self, node: sqljson.JsonResult) -> str:
        parts = []
        if node.function == "JSON_QUERY":
            parts.append(f"WITH {node.wrapper} WRAPPER" if node.wrapper else "WITHOUT WRAPPER")
            parts.append("OMIT QUOTES" if node.omits_quotes else "KEEP QUOTES")
        for behavior, clause in ((node.on_empty, "ON EMPTY"), (node.on_error, "ON ERROR")):
            if behavior.words == "DEFAULT":
                value = "NULL::unknown" if behavior.value.type == oids.UNKNOWN else self.show(behavior.value)
                parts.append(f"DEFAULT {value} {clause}")
            elif behavior.words not in ("NULL", "FALSE"):
                parts.append(f"{behavior.words} {clause}")
        return " ".join(parts)
