"""XPath 1.0 values, with their conversions, operators and functions.

Source: XML Path Language 1.0, sections 3.4, 3.5 and 4. Numbers are parsed and formatted as in PostgreSQL.
"""

from __future__ import annotations

import math
import operator
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import in_order
from shardforge.scheduler.hashtables import key_set
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.functions.xml.document import XML_NAMESPACE, Document, Name
from shardforge.sql.functions.xml.path_syntax import NUMBER, number_of

type Value = list[int] | str | float | bool
"""A list is a node-set: distinct nodes in document order."""

_BLANKS: Final = " \t\r\n"
_AS_SPACES: Final = str.maketrans(_BLANKS, " " * len(_BLANKS))
_NUMBER: Final = re.compile(NUMBER)
_DIGITS_MAX: Final = 10_000
_LANGUAGE: Final = Name("xml", "lang", XML_NAMESPACE)


class Focus(NamedTuple):
    """The context node, with the context position and size within a predicate. Both are 0 outside predicates."""

    document: Document
    node: int
    position: int = 0
    size: int = 0


def failure(detail: str) -> QueryError:
    """Build the error for an expression that cannot be evaluated, with PostgreSQL 18's SQLSTATE."""
    return QueryError("could not create XPath object", "10608", detail=detail)


# ---------------------------------------------------------------- conversions


def as_nodes(value: Value) -> list[int]:
    """Return a value that must be a node-set. Raises: 10608 if it is not."""
    if not isinstance(value, list):
        raise failure("Invalid type")
    return value


def node_set(nodes: Iterable[int]) -> list[int]:
    """Convert nodes to a node-set by sorting them and removing duplicates."""
    return list(in_order(key_set(nodes)))


def as_boolean(value: Value) -> bool:
    """boolean()."""
    return bool(value) and not (isinstance(value, float) and math.isnan(value))


def as_string(document: Document, value: Value) -> str:
    """string()."""
    if isinstance(value, list):
        return document.text(value[0]) if value else ""
    if isinstance(value, bool):
        return "true" if value else "false"
    return value if isinstance(value, str) else _number_text(value)


def _number_text(number: float) -> str:
    if not math.isfinite(number):
        return "NaN" if math.isnan(number) else "Infinity" if number > 0 else "-Infinity"
    if number.is_integer() and -(2**31) < number < 2**31 - 1:
        return str(int(number))
    if 1e-5 <= abs(number) <= 1e9:
        magnitude = int(math.log10(abs(number)))
        return f"{number:.{15 - magnitude - (magnitude > 0)}f}".rstrip("0").rstrip(".")
    digits, _, exponent = f"{number:.14e}".partition("e")
    return f"{digits.rstrip('0').rstrip('.')}e{exponent}"


def as_number(document: Document, value: Value) -> float:
    """number()."""
    if isinstance(value, bool | float):
        return float(value)
    text = sliced.stripped(as_string(document, value), _BLANKS)
    found = _NUMBER.fullmatch(text, text.startswith("-")) if len(text) <= _DIGITS_MAX else None
    return math.nan if found is None else -number_of(found) if text.startswith("-") else number_of(found)


# ---------------------------------------------------------------- operators


def _divided(left: float, right: float) -> float:
    return left / right if right else left * math.copysign(math.inf, right)


def _remainder(left: float, right: float) -> float:
    return math.fmod(left, right) if right and not math.isinf(left) else math.nan


_ARITHMETIC: Final[dict[str, Callable[[float, float], float]]] = {
    "+": operator.add,
    "-": operator.sub,
    "*": operator.mul,
    "div": _divided,
    "mod": _remainder,
}
_ORDERS: Final[dict[str, Callable[[float, float], bool]]] = {
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}


def applied(document: Document, sign: str, left: Value, right: Value) -> Value:
    """Apply an arithmetic or comparison operator. A comparison with a node-set holds if it holds for any node."""
    if sign in _ARITHMETIC:
        return _ARITHMETIC[sign](as_number(document, left), as_number(document, right))
    if isinstance(left, bool) or isinstance(right, bool):
        left, right = (as_boolean(v) if isinstance(v, list) or sign not in _ORDERS else v for v in (left, right))
    lefts, rights = _members(document, left), _members(document, right)
    if sign in _ORDERS or isinstance(left, float) or isinstance(right, float):
        lefts, rights = ((as_number(document, one) for one in side) for side in (lefts, rights))
    return _any_in_order(sign, lefts, rights) if sign in _ORDERS else _any_pair(sign, lefts, rights)


def _members(document: Document, value: Value) -> Iterable[Any]:
    return map(document.text, each(value)) if isinstance(value, list) else (value,)


def _any_in_order(sign: str, lefts: Iterable[float], rights: Iterable[float]) -> bool:
    furthest = max if sign.startswith("<") else min
    bound = furthest((number for number in rights if not math.isnan(number)), default=math.nan)
    return any(_ORDERS[sign](number, bound) for number in lefts)


def _any_pair(sign: str, lefts: Iterable[Any], rights: Iterable[Any]) -> bool:
    distinct = key_set(rights)
    if sign == "=":  # a set lookup would match NaN by identity
        return any(one in distinct and not (isinstance(one, float) and math.isnan(one)) for one in lefts)
    return any(one != other for one in lefts for other in distinct)


# ---------------------------------------------------------------- functions


def _place(number: int, what: str) -> float:
    if not number:
        raise failure(f"Invalid context {what}")
    return float(number)


def _words(text: str) -> Iterator[str]:
    return filter(None, sliced.split(sliced.translated(text, _AS_SPACES), " "))


def _by_ids(focus: Focus, value: Value) -> list[int]:
    document = focus.document
    texts = _members(document, value) if isinstance(value, list) else (as_string(document, value),)
    return node_set(document.ids[word] for text in texts for word in _words(text) if word in document.ids)


def _first_name(focus: Focus, nodes: list[int]) -> Name:
    return focus.document.names[nodes[0]] if nodes else Name()


def _rounded(number: float) -> float:
    if not math.isfinite(number):
        return number
    below = math.floor(number)
    return math.copysign(below + (number - below >= 0.5), number)


def _to_integral(function: Callable[[float], int], number: float) -> float:
    return math.copysign(function(number), number) if math.isfinite(number) else number


def _substring(_focus: Focus, text: str, start: float, length: float | None = None) -> str:
    first = _rounded(start)
    end = math.inf if length is None else first + _rounded(length)
    if not first < end or end < 1 or first > len(text):
        return ""
    return text[int(max(first, 1)) - 1 : int(min(end, len(text) + 1)) - 1]


def _translate(_focus: Focus, text: str, old: str, new: str) -> str:
    table: dict[int, str] = {}
    for index in each(range(len(old))):
        table.setdefault(ord(old[index]), new[index : index + 1])
    return sliced.translated(text, table)


def _is_in_language(focus: Focus, language: str) -> bool:
    document = focus.document
    for element in (focus.node, *document.ancestors(focus.node)):
        for node in document.attributes(element):
            if document.names[node] == _LANGUAGE:
                return f"{document.values[node]}-".lower().startswith(f"{language}-".lower())
    return False


def _sum(focus: Focus, nodes: list[int]) -> float:
    total = 0.0
    for node in each(nodes):  # Python's sum() rounds differently
        total += as_number(focus.document, [node])
    return total


def _before(_focus: Focus, text: str, part: str) -> str:
    return text[: max(text.find(part), 0)]


_FUNCTIONS: Final[dict[str, tuple[str, Callable[..., Value]]]] = {
    "last": ("", lambda focus: _place(focus.size, "size")),
    "position": ("", lambda focus: _place(focus.position, "position")),
    "count": ("l", lambda focus, nodes: float(len(nodes))),
    "id": ("v", _by_ids),
    "local-name": ("l.", lambda focus, nodes: _first_name(focus, nodes).local),
    "namespace-uri": ("l.", lambda focus, nodes: _first_name(focus, nodes).uri),
    "name": ("l.", lambda focus, nodes: _first_name(focus, nodes).written),
    "string": ("s.", lambda focus, text: text),
    "concat": ("ss+", lambda focus, *texts: sliced.enclosed("", texts, "", "")),
    "starts-with": ("ss", lambda focus, text, part: text.startswith(part)),
    "contains": ("ss", lambda focus, text, part: part in text),
    "substring-before": ("ss", _before),
    "substring-after": ("ss", lambda focus, text, part: text.partition(part)[2] if part else text),
    "substring": ("snn?", _substring),
    "string-length": ("s.", lambda focus, text: float(len(text))),
    "normalize-space": ("s.", lambda focus, text: sliced.grown(sliced.between(_words(text), " "))),
    "translate": ("sss", _translate),
    "boolean": ("v", lambda focus, value: as_boolean(value)),
    "not": ("v", lambda focus, value: not as_boolean(value)),
    "true": ("", lambda focus: True),
    "false": ("", lambda focus: False),
    "lang": ("s", _is_in_language),
    "number": ("n.", lambda focus, number: number),
    "sum": ("l", _sum),
    "floor": ("n", lambda focus, number: _to_integral(math.floor, number)),
    "ceiling": ("n", lambda focus, number: _to_integral(math.ceil, number)),
    "round": ("n", lambda focus, number: _rounded(number)),
}
"""Maps each function to its signature and implementation.

The signature has one letter per parameter: `l` for a node-set, `s` for a string, `n` for a number, and `v` for any
value. A suffix marks the last parameter as optional (`?`), repeatable (`+`), or defaulting to the context node (`.`).
"""
_CONVERSIONS: Final[dict[str, Callable[[Document, Value], Value]]] = {
    "l": lambda document, value: as_nodes(value),
    "s": as_string,
    "n": as_number,
    "v": lambda document, value: value,
}


def called(focus: Focus, name: str, args: Sequence[Value]) -> Value:
    """Call an XPath function."""
    if name not in _FUNCTIONS:
        raise failure("Unregistered function")
    parameters, function = _FUNCTIONS[name]
    letters = parameters.rstrip("?+.")
    if parameters.endswith(".") and not args:
        args = [[focus.node]]
    elif parameters.endswith("+"):
        letters = letters.ljust(len(args), letters[-1])
    elif parameters.endswith("?") and len(args) < len(letters):
        letters = letters[:-1]
    if len(args) != len(letters):
        raise failure("Invalid number of arguments")
    yield_point()
    return function(focus, *[_CONVERSIONS[to](focus.document, arg) for to, arg in zip(letters, args, strict=True)])
