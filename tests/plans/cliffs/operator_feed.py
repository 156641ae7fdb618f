"""Each operator of each operator class that PostgreSQL has, over a table with an index of that class.

A table has a value for each of its numbers. The small one has the first and the last numbers of the large one, so that
a value near either end finds the same few rows in both.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import date, timedelta
from functools import partial
from hashlib import sha256
from itertools import groupby
from typing import NamedTuple

from tests.combinations.schemas import Dice
from tests.plans.cliffs.cases import Case, Data, Parts, Probe
from tests.plans.cliffs.judge import Judge
from tests.plans.compare import Server
from tests.plans.slots import UNKNOWN, Filled

EXTENSIONS = ("bloom", "btree_gin", "btree_gist", "citext", "cube", "hstore", "intarray", "ltree", "pg_trgm")
_LARGE = range(1, 401)
_SMALL = (*_LARGE[:50], *_LARGE[-50:])
_TRIED = (5, 6, 395, 396)
_FEW = 20
_GEOMETRIC = ("point", "box", "polygon", "circle")
_COMPARISONS = ("=", "<>", "<", "<=", ">", ">=")
_OPERATORS = """SELECT amname, opcname, own.typname, oprname, other.typname, amoppurpose = 'o',
        coalesce((SELECT turned.oprname FROM pg_operator turned WHERE turned.oid = o.oprcom), '')
    FROM pg_opclass c JOIN pg_am m ON m.oid = opcmethod JOIN pg_type own ON own.oid = opcintype
    JOIN pg_amop ON amopfamily = opcfamily AND amoplefttype =
        CASE own.typname WHEN 'cidr' THEN 'inet'::regtype WHEN 'varchar' THEN 'text'::regtype ELSE own.oid END
    JOIN pg_operator o ON o.oid = amopopr JOIN pg_type other ON other.oid = amoprighttype"""
_BEYOND_THE_CLASS = {
    ("inet_ops", "inet"): ("<<", "<<="),
    ("cidr_ops", "inet"): ("<<", "<<="),
    ("text_ops", "text"): ("~~", "~", "^@"),
    ("text_pattern_ops", "text"): ("~~", "~", "^@"),
    ("varchar_pattern_ops", "text"): ("~~", "~", "^@"),
}
"""The operators that PostgreSQL turns into ranges of a btree."""
_CONCRETE = {
    "anyarray": "text[]",
    "anyelement": "int4",
    "anyenum": "number_name",
    "anymultirange": "int4multirange",
    "anyrange": "int4range",
    "record": "two_numbers",
    "char": '"char"',
    "bit": "bit(10)",
}
_OWN_TYPES = {
    "number_name": f"ENUM ({', '.join(repr(f'n{number}') for number in _LARGE)})",
    "two_numbers": "(a int, b int)",
}


def _word(number: int) -> str:
    """The words are in the order of their numbers, and share few trigrams."""
    letters = [number // 26, number % 26, *sha256(bytes(number)).digest()[:6]]
    return "".join(chr(ord("a") + letter % 26) for letter in letters)


_SAMPLES: dict[str, Callable[[int], object]] = {
    "int2 int4 int8 float4 float8 numeric money oid oidvector xid xid8 cid query_int": lambda n: n,
    "text varchar bpchar name citext bytea tsvector tsquery ltxtquery": _word,
    "date timestamp timestamptz": lambda n: date(2024, 1, 1) + timedelta(days=n),
    "time timetz interval": lambda n: f"{n // 60}:{n % 60}:00",
    "bool": lambda n: n in (5, 6),
    '"char"': lambda n: chr(ord("a") + (n + 6) // 16),
    "bit(10) varbit": lambda n: f"{n:010b}",
    "uuid": lambda n: f"{n:032x}",
    "macaddr macaddr8": lambda n: f"08002b00{n:04x}",
    "pg_lsn": lambda n: f"0/{n:X}",
    "tid": lambda n: f"({n},1)",
    "inet cidr": lambda n: f"10.{n // 200}.{n // 2 % 100}.{'7/32' if n % 2 else '0/24'}",
    "number_name": lambda n: f"n{n}",
    "two_numbers point": lambda n: f"({n},{n})",
    "box cube": lambda n: f"({n},{n}),({n + 2},{n + 2})",
    "polygon": lambda n: f"(({n},{n}),({n + 2},{n}),({n},{n + 2}))",
    "circle": lambda n: f"<({n},{n}),2>",
    "int4range": lambda n: f"[{n},{n + 2})",
    "int4multirange": lambda n: f"{{[{n},{n + 2}),[{n + 3},{n + 4})}}",
    "int4[]": lambda n: f"{{{n},{n + 1}}}",
    "text[] ltree[]": lambda n: f"{{{_word(n)}}}",
    "jsonb": lambda n: f'{{"{_word(n)}": 1}}',
    "jsonpath": lambda n: f"$.{_word(n)} ? (@ == 1)",
    "hstore": lambda n: f"{_word(n)}=>1",
    "ltree": lambda n: _word(n - n % 2) + ".leaf" * (n % 2),
    "lquery": lambda n: f"{_word(n)}.*",
    "lquery[]": lambda n: f"{{{_word(n)}.*}}",
}
SAMPLES = {type_: make for types, make in _SAMPLES.items() for type_ in types.split()}
_PATTERNS = {
    ("~~", "text"): "{}%",
    ("~~*", "text"): "%{}%",
    ("~", "text"): "^{}",
    ("~*", "text"): "{}",
    ("@@", "jsonpath"): "$.{} == 1",
}
"""What some operators take in place of a sample, around a word."""


class Operator(NamedTuple):
    """An operator of a class, between the class's type and another."""

    method: str
    class_name: str
    type: str
    name: str
    other_type: str
    orders: bool
    """Whether it is a distance, for ORDER BY."""
    commutator: str

    def operand(self, number: int) -> str:
        if pattern := _PATTERNS.get((self.name, self.other_type)):
            return pattern.format(_word(number))
        return "1" if self.name == "~>" else str(SAMPLES[self.other_type](number))

    def data(self) -> Data:
        # A range of BRIN is one page, and pages are nearly empty, so that PostgreSQL can leave rows out.
        options = " WITH (pages_per_range = 1)" * (self.method == "brin")
        types = [f"CREATE TYPE {self.type} AS {_OWN_TYPES[self.type]}"] if self.type in _OWN_TYPES else []
        table = (
            f"CREATE TABLE item (id int PRIMARY KEY, v {self.type}) WITH (fillfactor = 10, autovacuum_enabled = off)"
        )
        index = f"CREATE INDEX ON item USING {self.method} (v {self.class_name}){options}"
        copies = 4 if self.orders else 1  # the planner sorts a table of under 1,000 rows
        rows = (
            ", ".join(f"({place}, '{SAMPLES[self.type](n)}')" for place, n in enumerate([*numbers] * copies))
            for numbers in (_SMALL, _LARGE)
        )
        return Data(*((*types, table, f"INSERT INTO item VALUES {some}", index, "ANALYZE item") for some in rows))


def _concrete(type_: str) -> str:
    return f"{type_[1:]}[]" if type_.startswith("_") else _CONCRETE.get(type_, type_)


def operators_of(postgres: Server) -> list[Operator]:
    """Those of a class stand together. The classes are shuffled, so that a short run meets all methods."""
    found = [
        Operator(method, class_name, _concrete(own), name, _concrete(other), orders, commutator)
        for method, class_name, own, name, other, orders, commutator in postgres.rows(_OPERATORS)
        if own != "aclitem"  # its values name roles, of which there are too few
    ]
    found += [
        one._replace(name=name, commutator="")
        for one in found
        if one.method == "btree" and one.name == "="
        for name in _BEYOND_THE_CLASS.get((one.class_name, one.other_type), ())
    ]
    found.sort(key=lambda one: (one[:2], one.orders, one))
    classes = [list(own) for _, own in groupby(found, lambda one: one[:2])]
    Dice("classes").shuffle(classes)
    return [one for own in classes for one in own]


class OperatorFeed:
    """Seeds in a row go through all operators, and then begin again with other choices."""

    def __init__(self, judge: Judge) -> None:
        self._postgres = judge.postgres
        for server in (judge.postgres, judge.shardforge):
            for name in EXTENSIONS:
                server.run(f"CREATE EXTENSION IF NOT EXISTS {name} SCHEMA public")
        self.operators = operators_of(judge.postgres)

    def __call__(self, seed: int) -> Case:
        one = self.operators[seed % len(self.operators)]
        if one.name in _COMPARISONS:
            kind, detail = f"comparisons under {one.method}", f"{one.class_name} {one.name}"
        else:
            kind, detail = f"{one.method} {one.class_name}", one.name
        return Case(one.data(), (kind,), partial(self._probe, one, seed), detail, one.type in _GEOMETRIC)

    def _probe(self, one: Operator, seed: int, _: Parts) -> Probe:
        dice = Dice(f"operator {seed}")
        bound, operand = dice.chance(50), one.operand(_TRIED[0]) if one.orders else self._selective(one)
        value = f"$1::{one.other_type}" if bound else f"'{operand}'::{one.other_type}"
        test = f"{value} {one.commutator} v" if one.commutator and dice.chance(20) else f"v {one.name} {value}"
        if one.orders:
            text = f"SELECT v {one.name} {value} FROM item ORDER BY 1 LIMIT 3"
        elif one.name != "<>" and dice.chance(20):
            text = f"{dice.choice(['DELETE FROM item', 'UPDATE item SET id = -id'])} WHERE {test} RETURNING id"
        else:
            text = f"SELECT id FROM item WHERE {test}"
        query = Filled(text, (UNKNOWN,), (operand,)) if bound else Filled(text)
        return Probe(query, ordered=one.orders, setup=("SET LOCAL enable_seqscan = off",))

    def _selective(self, one: Operator) -> str:
        """The operand that finds the fewest rows. One that finds a few is better than one that finds none."""

        def badness(operand: str) -> int:
            test = f"v {one.name} '{operand}'::{one.other_type}"
            return self._postgres.number(f"SELECT count(*) FROM item WHERE {test}") or _FEW

        return min(map(one.operand, _TRIED), key=badness)
