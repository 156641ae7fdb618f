"""Evaluates jsonpath expressions over jsonb trees.

Lax mode unwraps arrays where a step expects their elements, wraps single values where a step expects an array, and
ignores structural errors. Strict mode does none of these. Predicates are three-valued: None is unknown, and an error
inside a predicate makes it unknown. Source: PostgreSQL 15, section 9.16.2, and src/backend/utils/adt/jsonpath_exec.c.

A sequence is represented as a list as long as each step selects at most one item. From the first step that can select
more, it is a lazy iterator.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from decimal import Decimal
from itertools import chain
from operator import eq, ge, gt, le, lt, ne
from typing import Any, TypeGuard

from shardforge.errors import QueryError, abridged
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.json.binary import type_name
from shardforge.sql.functions.json.binary_offsets import place_of
from shardforge.sql.functions.json.jsonpath_datetime import (
    DateTimeItem,
    converted,
    moment,
    order_of,
    parse_by_template,
    without_datetime,
)
from shardforge.sql.functions.json.jsonpath_methods import CONVERSIONS, NON_NUMERIC
from shardforge.sql.functions.numbers.numeric import (
    numeric_abs,
    numeric_add,
    numeric_ceil,
    numeric_div,
    numeric_floor,
    numeric_mod,
    numeric_mul,
    numeric_sub,
    numeric_uminus,
)
from shardforge.sql.functions.regex.translate import compile_regex
from shardforge.sql.types.json.codecs import json_number
from shardforge.sql.types.json.jsonb import Jsonb
from shardforge.sql.types.json.jsonpath import COMPARISONS, LAST_LEVEL, PREDICATES, JsonPath, PathNode
from shardforge.sql.types.json.long_trees import list_of
from shardforge.sql.types.json.trees import JsonTree
from shardforge.sql.types.long_numbers import shortened
from shardforge.sql.types.regex_options import xquery_options
from shardforge.sql.types.regex_parser import UNDER_C

_ARITHMETIC: dict[str, Callable[[Decimal, Decimal], Decimal]] = {
    "+": numeric_add,
    "-": numeric_sub,
    "*": numeric_mul,
    "/": numeric_div,
    "%": numeric_mod,
}
_ROUNDING: dict[str, Callable[[Decimal], Decimal]] = {
    "abs": numeric_abs,
    "floor": numeric_floor,
    "ceiling": numeric_ceil,
}
_OPERATORS: dict[str, Callable[[Any, Any], bool]] = {"==": eq, "!=": ne, "<": lt, ">": gt, "<=": le, ">=": ge}
_SCALARS = frozenset((str, Decimal, bool))
_LITERALS = {"true": True, "false": False, "null": None}
_MEMBER = "2203A"
_ARRAY = "22039"
_SUBSCRIPT = "22033"
_SINGLETON = "22038"
_OBJECT = "2203C"
_NUMBER = "2203B"
_DATETIME = "22031"

SUPPRESSIBLE = ("22", "2203")
Truth = bool | None


def is_number(tree: JsonTree) -> bool:
    """Whether a tree is a number."""
    return isinstance(tree, Decimal)


class Evaluator:
    """Evaluates one path over a root document, with its variables and its mode."""

    def __init__(self, path: JsonPath, root: Jsonb, variables: Jsonb, context: EvalContext | None = None) -> None:
        """Create an evaluator. `context` supplies the time zone for dates that have none."""
        self.context = context
        self.path = path
        self.root = root
        self.variables = variables
        self.lax = path.lax
        self.forgiving = path.lax
        """Whether structural errors are ignored: always in lax mode, and in strict mode after a .** step."""
        self.current: JsonTree = None
        self.by_text = not path.has_keyvalue
        """Whether the next `$` can seek in the stored text without a full parse. .keyvalue() needs the tree."""
        self.base = (root, 0)
        """The object from whose start .keyvalue() measures offsets to build ids, and that object's number.

        The root document is number 0, and the variables are number 1. Each pair that .keyvalue() generates gets the
        next number, from `pairs`.
        """
        self.pairs = 2
        self.sizes: list[int] = []
        """The lengths of the arrays that are being subscripted, innermost last. `last` is computed from it."""

    def run(self) -> Iterator[JsonTree]:
        """Lazily yield the items that the path selects, until it ends or an error is raised."""
        return map(without_datetime, self.stream(self.path.root))

    def any_item(self, node: PathNode) -> bool:
        """Whether an expression selects anything. Lax mode stops at the first item."""
        if not self.lax:
            return bool(self.items(node))
        if node.kind in ("plus", "minus"):
            return any(map(is_number, self.unwrapped(node.parts[0])))
        for _ in self.stream(node):
            return True
        return False

    # Items ------------------------------------------------------------------------------------

    def items(self, node: PathNode) -> list[JsonTree]:
        """Evaluate an expression to a list of all its items."""
        found = self.stream(node)
        return found if isinstance(found, list) else list_of(found)

    def stream(self, node: PathNode) -> Iterable[JsonTree]:
        """Evaluate an expression to a sequence, lazily where possible."""
        if node.kind != "path":
            return self.unary(node) if node.kind in ("plus", "minus") else [self.value(node)]
        steps, before = node.parts, self.base
        kind = steps[0].kind
        if kind == "@":
            at, item = 1, self.current
        elif kind == "$":
            at, item = self.enter(steps)
            self.base = (self.root, 0)
        elif kind == "variable":
            at, item = 1, self.value(steps[0])
            self.base = (self.variables, 1)
        else:
            return self.restoring_base(before, self.follow_each(steps, 1, self.items(steps[0]), self.lax))
        found = self.follow(steps, at, item, self.lax)
        if not isinstance(found, list):
            return self.restoring_base(before, found)
        self.base = before
        return found

    def restoring_base(self, base: tuple[Jsonb, int], found: Iterable[JsonTree]) -> Iterator[JsonTree]:
        """Yield the items, and then restore the base object."""
        yield from found
        self.base = base

    def enter(self, steps: Sequence[PathNode]) -> tuple[int, JsonTree]:
        """Start a path at `$`, and return the index of the next step and the item to apply it to.

        For the first such path, the leading keys are looked up in the stored text, and only the member that they select
        is parsed. Later paths start from the fully parsed tree: they may be inside a filter, where a partial parse
        would be repeated for each item.
        """
        at, document = 1, self.root
        if self.by_text:
            self.by_text = False
            while at < len(steps) and steps[at].kind == "key":
                member = document.member(str(steps[at].value))
                if member is None:
                    break
                at, document = at + 1, member
                yield_point()
        return at, document.value

    def value(self, node: PathNode) -> JsonTree:
        """Evaluate an expression that is neither a path nor a unary sign, and so yields a single item."""
        kind = node.kind
        if kind == "$":
            return self.root.value
        if kind == "@":
            return self.current
        if kind in ("string", "number"):
            constant: Any = node.value
            return constant  # type: ignore[no-any-return]
        if kind in _LITERALS:
            return _LITERALS[kind]
        if kind == "variable":
            return self.variable(str(node.value))
        if kind == "last":
            return Decimal(self.sizes[-1] - 1)
        return self.truth(node) if kind in PREDICATES else self.arithmetic(node)

    def variable(self, name: str) -> JsonTree:
        variables = self.variables.value
        assert isinstance(variables, dict), "checked by the functions"
        if name not in variables:
            raise QueryError(f'could not find jsonpath variable "{abridged(name)}"', "42704")
        return variables[name]

    def unwrapped(self, node: PathNode) -> list[JsonTree]:
        """Evaluate an expression. In lax mode, replace arrays in the result by their elements."""
        found = self.items(node)
        if not self.lax or (len(found) == 1 and not isinstance(found[0], list)):
            return found
        return list_of(chain.from_iterable(item if isinstance(item, list) else (item,) for item in found))

    def unary(self, node: PathNode) -> Iterator[JsonTree]:
        for item in self.unwrapped(node.parts[0]):
            if not isinstance(item, Decimal):
                sign = "+" if node.kind == "plus" else "-"
                raise QueryError(f"operand of unary jsonpath operator {sign} is not a numeric value", _NUMBER)
            yield numeric_uminus(item) if node.kind == "minus" else item

    def arithmetic(self, node: PathNode) -> Decimal:
        operands: list[Decimal] = []
        for side, part in zip(("left", "right"), node.parts, strict=True):
            found = self.unwrapped(part)
            if len(found) != 1 or not isinstance(found[0], Decimal):
                raise QueryError(
                    f"{side} operand of jsonpath operator {node.kind} is not a single numeric value",
                    _SINGLETON,
                )
            operands.append(found[0])
        return _ARITHMETIC[node.kind](*operands)

    # Steps ------------------------------------------------------------------------------------

    def follow(self, steps: Sequence[PathNode], start: int, item: JsonTree, unwrap: bool) -> Iterable[JsonTree]:
        """Apply the steps from index `start` to one item, and return the selected items."""
        for at in range(start, len(steps)):
            yield_point()
            step = steps[at]
            if unwrap and isinstance(item, list) and self.expects_elements(step):
                return self.follow_each(steps, at, item, False)
            if step.kind == "key":
                key = str(step.value)
                if not isinstance(item, dict) or key not in item:
                    return self.no_member(key, item)
                item = item[key]
            elif step.kind == "?":
                if not self.passes(step.parts[0], item):
                    return []
            elif step.kind == ".**":
                return self.descend(steps, at, item)
            else:
                return self.follow_each(steps, at + 1, self.step(step, item), self.lax)
            unwrap = self.lax
        return [item]

    def follow_each(
        self, steps: Sequence[PathNode], start: int, items: Iterable[JsonTree], unwrap: bool
    ) -> Iterator[JsonTree]:
        for item in items:
            yield_point()
            yield from self.follow(steps, start, item, unwrap)

    def expects_elements(self, step: PathNode) -> bool:
        """Whether lax mode applies this step to an array's elements instead of to the array."""
        if step.kind == "method":
            assert isinstance(step.value, tuple), "a name and its arguments"
            return step.value[0] not in ("type", "size")
        return step.kind in ("key", ".*", "?")

    def step(self, step: PathNode, item: JsonTree) -> Iterator[JsonTree]:
        kind = step.kind
        if kind == ".*":
            return self.all_members(item)
        if kind == "[*]":
            return self.all_elements(item)
        if kind == "[]":
            return self.subscripts(step, item)
        return self.method(step, item)

    def no_member(self, key: str, item: JsonTree) -> list[JsonTree]:
        if self.forgiving:
            return []
        if isinstance(item, dict):
            raise QueryError(f'JSON object does not contain key "{abridged(key)}"', _MEMBER)
        raise QueryError("jsonpath member accessor can only be applied to an object", _MEMBER)

    def all_members(self, item: JsonTree) -> Iterator[JsonTree]:
        if isinstance(item, dict):
            yield from item.values()
        elif not self.forgiving:
            raise QueryError("jsonpath wildcard member accessor can only be applied to an object", _OBJECT)

    def all_elements(self, item: JsonTree) -> Iterator[JsonTree]:
        if isinstance(item, list):
            yield from item
        elif self.lax:
            yield item
        elif not self.forgiving:
            raise QueryError("jsonpath wildcard array accessor can only be applied to an array", _ARRAY)

    def subscripts(self, step: PathNode, item: JsonTree) -> Iterator[JsonTree]:
        if not isinstance(item, list):
            if not self.lax:
                if self.forgiving:
                    return
                raise QueryError("jsonpath array accessor can only be applied to an array", _ARRAY)
            item = [item]
        self.sizes.append(len(item))
        try:
            for part in step.parts:
                low = self.index(part.parts[0])
                high = self.index(part.parts[1]) if len(part.parts) > 1 else low
                if not self.forgiving and not 0 <= low <= high < len(item):
                    raise QueryError("jsonpath array subscript is out of bounds", _SUBSCRIPT)
                for index in range(max(low, 0), min(high, len(item) - 1) + 1):
                    yield item[index]
        finally:
            self.sizes.pop()

    def index(self, node: PathNode) -> int:
        found = self.items(node)
        if len(found) != 1 or not isinstance(found[0], Decimal):
            raise QueryError("jsonpath array subscript is not a single numeric value", _SUBSCRIPT)
        index = int(found[0])
        if not -(2**31) <= index < 2**31:
            raise QueryError("jsonpath array subscript is out of integer range", _SUBSCRIPT)
        return index

    def passes(self, predicate: PathNode, item: JsonTree) -> Truth:
        before, self.current = (self.current, self.base), item
        try:
            return self.truth(predicate)
        finally:
            self.current, self.base = before  # a path abandoned after its first item has not restored the base

    def descend(self, steps: Sequence[PathNode], at: int, item: JsonTree) -> Iterator[JsonTree]:
        """Evaluate the .** step, which selects the item and its descendants between two nesting levels."""
        levels: Any = steps[at].value
        low, high = levels
        for level, found in self.within(item, 0, high):
            is_container = isinstance(found, dict | list)
            reached = not is_container and level > 0 if low == LAST_LEVEL else level >= low
            if reached:
                before, self.forgiving = self.forgiving, True
                try:
                    results = list_of(self.follow(steps, at + 1, found, unwrap=self.lax))
                finally:
                    self.forgiving = before
                yield from results

    def within(self, item: JsonTree, level: int, high: int) -> Iterator[tuple[int, JsonTree]]:
        yield_point()
        yield level, item
        if high != LAST_LEVEL and level >= high:
            return
        inside = item.values() if isinstance(item, dict) else item
        if isinstance(item, dict | list):
            assert not isinstance(inside, str | bool | Decimal | None), "a container"
            for inner in inside:
                yield from self.within(inner, level + 1, high)

    # Methods ----------------------------------------------------------------------------------

    def method(self, step: PathNode, item: JsonTree) -> Iterator[JsonTree]:
        assert isinstance(step.value, tuple), "a name and its arguments"
        name, args = step.value
        if name == "type":
            yield item.type if isinstance(item, DateTimeItem) else type_name(item)
        elif name == "size":
            yield from self.size(item)
        elif name == "double":
            yield self.double(item)
        elif name in _ROUNDING:
            if not isinstance(item, Decimal):
                raise QueryError(
                    f"jsonpath item method .{name}() can only be applied to a numeric value",
                    NON_NUMERIC,
                )
            yield _ROUNDING[name](item)
        elif name == "keyvalue":
            yield from self.keyvalue(item)
        elif name in CONVERSIONS:
            yield CONVERSIONS[name](name, item, args)
        elif not _is_string(item):
            raise QueryError(f"jsonpath item method .{name}() can only be applied to a string", _DATETIME)
        elif name == "datetime":
            yield parse_by_template(item, args[0]) if any(args) else moment(item)
        else:
            yield converted(item, name, args, self.context)

    def keyvalue(self, item: JsonTree) -> Iterator[JsonTree]:
        if not isinstance(item, dict):
            raise QueryError("jsonpath item method .keyvalue() can only be applied to an object", _OBJECT)
        document, number = before = self.base
        identity = Decimal(number * 10**10 + place_of(item, document.value))
        for key, value in item.items():
            pair: JsonTree = {"id": identity, "key": key, "value": value}
            self.base = (Jsonb(pair), self.pairs)
            self.pairs += 1
            yield pair
            self.base = before

    def size(self, item: JsonTree) -> Iterator[JsonTree]:
        if isinstance(item, list):
            yield Decimal(len(item))
        elif self.lax:
            yield Decimal(1)
        elif not self.forgiving:
            raise QueryError("jsonpath item method .size() can only be applied to an array", _ARRAY)

    def double(self, item: JsonTree) -> Decimal:
        if isinstance(item, Decimal):
            if abs(float(item)) == float("inf"):
                raise QueryError(
                    "numeric argument of jsonpath item method .double() is out of range for type double precision",
                    NON_NUMERIC,
                )
            return item
        if not isinstance(item, str) or isinstance(item, DateTimeItem):
            raise QueryError(
                "jsonpath item method .double() can only be applied to a string or numeric value",
                NON_NUMERIC,
            )
        try:
            value = float(shortened(item)) if item.isascii() and "_" not in item else float("nan")
        except ValueError:
            value = float("nan")
        if value != value or abs(value) == float("inf"):
            raise QueryError(
                "string argument of jsonpath item method .double() is not a valid "
                "representation of a double precision number",
                NON_NUMERIC,
            )
        return json_number(repr(value).removesuffix(".0"))

    # Predicates -------------------------------------------------------------------------------

    def truth(self, node: PathNode) -> Truth:
        """True, False, or None for unknown."""
        kind = node.kind
        if kind == "&&":
            left = self.truth(node.parts[0])
            return False if left is False else _and(left, self.truth(node.parts[1]))
        if kind == "||":
            left = self.truth(node.parts[0])
            return True if left else _or(left, self.truth(node.parts[1]))
        if kind == "!":
            inner = self.truth(node.parts[0])
            return None if inner is None else not inner
        if kind == "is unknown":
            return self.truth(node.parts[0]) is None
        try:
            return self.any_item(node.parts[0]) if kind == "exists" else self.compare(node)
        except QueryError as error:
            if not error.sqlstate.startswith(SUPPRESSIBLE):
                raise
            return None

    def compare(self, node: PathNode) -> Truth:
        left = self.unwrapped(node.parts[0])
        test: Callable[[JsonTree, JsonTree], Truth]
        if node.kind == "like_regex":
            assert isinstance(node.value, tuple), "a pattern and its flags"
            pattern, flags = node.value
            matches = compile_regex(UNDER_C + pattern if self.path.is_ascii else pattern, xquery_options(flags)).test
            test = lambda item, _other: matches(item) if _is_string(item) else None  # noqa: E731
            right: list[JsonTree] = [None]
        elif node.kind == "starts with":
            test = _starts_with
            right = self.items(node.parts[1])
        else:
            operator = node.kind
            assert operator in COMPARISONS, "the other predicates were handled"
            test = lambda a, b: compare_items(operator, a, b, self.context)  # noqa: E731
            right = self.unwrapped(node.parts[1])
            if len(left) == len(right) == 1:
                return compare_items(operator, left[0], right[0], self.context)
        return self.any_pair(test, left, right)

    def any_pair(
        self,
        test: Callable[[JsonTree, JsonTree], Truth],
        left: list[JsonTree],
        right: list[JsonTree],
    ) -> Truth:
        """Whether any pair passes the test. In strict mode, one unknown pair makes the result unknown."""
        found = unknown = False
        for a in each(left):
            for b in right:
                passed = test(a, b)
                if passed is None:
                    if not self.lax:
                        return None
                    unknown = True
                elif passed:
                    if self.lax:
                        return True
                    found = True
        if found:
            return True
        return None if unknown else False


def _and(a: Truth, b: Truth) -> Truth:
    if b is False:
        return False
    return None if a is None or b is None else True


def _or(a: Truth, b: Truth) -> Truth:
    if b:
        return True
    return None if a is None or b is None else False


def _is_string(item: JsonTree) -> TypeGuard[str]:
    return isinstance(item, str) and not isinstance(item, DateTimeItem)


def _starts_with(item: JsonTree, prefix: JsonTree) -> Truth:
    if not _is_string(item) or not _is_string(prefix):
        return None
    return item.startswith(prefix)


def compare_items(operator: str, a: JsonTree, b: JsonTree, context: EvalContext | None = None) -> Truth:
    """Compare two items. Different kinds give unknown, except that null differs from everything."""
    if type(a) is type(b) and type(a) in _SCALARS:
        return _OPERATORS[operator](a, b)
    if type_name(a) != type_name(b):
        return operator == "!=" if a is None or b is None else None
    if isinstance(a, dict | list):
        return None
    if isinstance(a, DateTimeItem) or isinstance(b, DateTimeItem):
        order = order_of(a, b, context) if isinstance(a, DateTimeItem) and isinstance(b, DateTimeItem) else None
        return None if order is None else _OPERATORS[operator](order, 0)
    return _OPERATORS[operator](0, 0) if a is None else _OPERATORS[operator](a, b)
