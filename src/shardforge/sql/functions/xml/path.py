"""Evaluates XPath 1.0 expressions. Every loop yields to other statements and can be cancelled.

Source: XML Path Language 1.0, sections 2 and 3.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import chain, islice
from typing import Final, assert_never

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.functions.xml.document import AXES, ROOT, TEXTS, XML_NAMESPACE, Document, Kind
from shardforge.sql.functions.xml.path_syntax import Call, Chain, Filter, Path, Root, Step, Term, Union, Variable
from shardforge.sql.functions.xml.path_values import (
    Focus,
    Value,
    applied,
    as_boolean,
    as_nodes,
    called,
    failure,
    node_set,
)

_KINDS_BY_NODE_TYPE: Final = {
    "node": tuple(Kind),
    "text": TEXTS,
    "comment": (Kind.COMMENT,),
    "processing-instruction": (Kind.INSTRUCTION,),
}
_PRINCIPAL_KINDS: Final = {"attribute": Kind.ATTRIBUTE, "namespace": Kind.NAMESPACE}
"""The node kind that a name test selects on these axes. On all other axes it selects elements."""


class Evaluator:
    """Evaluates expressions over one document. `namespaces` maps the expressions' prefixes to URIs."""

    def __init__(self, document: Document, namespaces: Mapping[str, str]) -> None:
        self.document = document
        self._namespaces = {**namespaces, "xml": XML_NAMESPACE}

    def at(self, node: int, term: Term) -> Value:
        """Evaluate an expression with `node` as the context node. Raises: 10608."""
        return self._value(term, Focus(self.document, node))

    def _value(self, term: Term, focus: Focus) -> Value:
        yield_point()
        match term:
            case str() | float():
                return term
            case Path(start, steps):
                nodes = [focus.node] if start is None else as_nodes(self._value(start, focus))
                for step in steps:
                    nodes = node_set(self._apply_step(step, nodes))
                return nodes
            case Chain():
                return self._chain(term, focus)
            case Call(name, args):
                return called(focus, name, [self._value(arg, focus) for arg in args])
            case Root():
                return [ROOT]
            case Filter(source, predicates):
                return list(self._kept(as_nodes(self._value(source, focus)), predicates))
            case Union(parts):
                return node_set(chain.from_iterable(as_nodes(self._value(part, focus)) for part in parts))
            case Variable():
                raise failure("Undefined variable")
            case _:
                assert_never(term)

    def _chain(self, term: Chain, focus: Focus) -> Value:
        value = self._value(term.first, focus)
        for sign, operand in term.rest:
            if sign == "or":
                value = as_boolean(value) or as_boolean(self._value(operand, focus))
            elif sign == "and":
                value = as_boolean(value) and as_boolean(self._value(operand, focus))
            else:
                value = applied(self.document, sign, value, self._value(operand, focus))
        return value

    def _apply_step(self, step: Step, starts: list[int]) -> Iterator[int]:
        """Yield the nodes that a step selects from the start nodes, possibly with duplicates."""
        if step.prefix and step.prefix not in self._namespaces:
            raise failure("Undefined namespace prefix")
        document, axis = self.document, AXES[step.axis]
        kinds = _KINDS_BY_NODE_TYPE.get(step.node_type) or (_PRINCIPAL_KINDS.get(step.axis, Kind.ELEMENT),)
        uri, any_local = self._namespaces.get(step.prefix, ""), step.local == "*"
        any_uri = any_local and not step.prefix

        def passes(node: int) -> bool:
            name = document.names[node]
            is_named = (any_local or name.local == step.local) and (any_uri or name.uri == uri)
            return is_named and document.kinds[node] in kinds

        for start in starts:
            yield_point()
            yield from self._kept(filter(passes, axis(document, start)), step.predicates)

    def _kept(self, nodes: Iterable[int], predicates: tuple[Term, ...]) -> Iterable[int]:
        for predicate in predicates:
            if isinstance(predicate, float):  # stop early for a position, as in `following-sibling::a[1]`
                is_position = predicate.is_integer() and 1 <= predicate < 2**31
                nodes = list(islice(nodes, int(predicate) - 1, int(predicate))) if is_position else []
            else:
                tested = list(nodes)
                nodes = [
                    node
                    for position, node in enumerate(tested, 1)
                    if self._holds(predicate, Focus(self.document, node, position, len(tested)))
                ]
        return nodes

    def _holds(self, predicate: Term, focus: Focus) -> bool:
        value = self._value(predicate, focus)
        return value == focus.position if isinstance(value, float) else as_boolean(value)
