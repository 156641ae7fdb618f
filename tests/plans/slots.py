"""The places for values in the text of a query. One text is sent several times, with common values and rare ones."""

from __future__ import annotations

import re
from typing import NamedTuple

from tests.combinations.schemas import Dice
from tests.plans.columns import NUMBERS, RANKS, TEXTS, TIMES, quoted, text_of
from tests.plans.schemas import Row, Table

UNKNOWN = "unknown"
"""The type of a parameter that the server has to infer."""
_MARK = re.compile(r"«(\d+)»")


class Slot(NamedTuple):
    """A value of a `type`, like those in a column of a table. `form` says what is made of it."""

    type: str
    table: Table
    column: str
    form: str = "value"
    nulls: int = 3
    """In percent."""


class Filled(NamedTuple):
    """A statement as it is sent: the types and the values are those of its parameters."""

    text: str
    types: tuple[str, ...] = ()
    values: tuple[str | None, ...] = ()

    def for_psql(self) -> str:
        if not self.types:
            return f"{self.text};"
        values = ", ".join(map(quoted, self.values))
        return f"PREPARE q ({', '.join(self.types)}) AS {self.text};\nEXECUTE q ({values});\nDEALLOCATE q;"


class Slots:
    """The slots of one seed."""

    def __init__(self, dice: Dice) -> None:
        self._dice = dice
        self._slots: list[Slot] = []

    def mark(self, slot: Slot) -> str:
        """The text that stands for a new slot."""
        self._slots.append(slot)
        return f"«{len(self._slots) - 1}»"

    def filled(self, text: str, *, bound: bool) -> Filled:
        """The text with new values, as parameters or as literals. Most come from one row, so that rows are found."""
        slots = {number: self._slots[int(number)] for number in _MARK.findall(text)}
        tables = {slot.table.name: slot.table for slot in slots.values()}
        rows = {name: self._dice.choice(table.rows or [{}]) for name, table in tables.items()}
        values = {number: self._value(slot, rows[slot.table.name]) for number, slot in slots.items()}
        if not bound:
            return Filled(_MARK.sub(lambda mark: _literal(slots[mark[1]], values[mark[1]]), text))
        numbers = list(slots)
        text = _MARK.sub(lambda mark: f"${numbers.index(mark[1]) + 1}", text)
        return Filled(text, tuple(slot.type for slot in slots.values()), tuple(values.values()))

    def _value(self, slot: Slot, row: Row) -> str | None:
        dice = self._dice
        if dice.chance(slot.nulls):
            return None
        rank = row.get(slot.column)
        if rank is None or dice.chance(25):
            rank = dice.randint(-3, RANKS)
        if slot.form in ("low", "high"):
            rank += dice.choice([0, 0, 1, 2, 9, len(slot.table.rows) // 2]) * (1 if slot.form == "high" else -1)
        match slot.form:
            case "count":
                return str(dice.choice([0, 1, 1, 2, 3, 5, 5, 10, 20, 70]))
            case "pattern":
                prefix = re.sub(r"[%_\\]", r"\\\g<0>", text_of("text", rank)[: dice.randint(0, 3)])
                return prefix + dice.choice(["%", "%", "%", "_", "", "%c", "_%"])
            case "array":
                others = [dice.randint(-1, 9) for _ in range(dice.choice([0, 1, 2, 6]))]
                items = [text_of(slot.type.removesuffix("[]"), one).replace("\\", "\\\\") for one in (rank, *others)]
                listed = [f'"{item}"' for item in items] + ["NULL"] * dice.chance(10)
                return "{}" if dice.chance(5) else f"{{{','.join(listed)}}}"
            case "part":
                return dice.choice([f'{{"n": {rank % 4}}}', text_of("jsonb", rank), "{}"])
        if slot.type == "int8" and dice.chance(4):
            return dice.choice(["3000000000", "-3000000000", "40000"])
        return text_of(slot.type, rank)


def _literal(slot: Slot, value: str | None) -> str:
    if value is not None and slot.type in (*NUMBERS, "bool"):
        return value
    is_plain = value is not None and slot.type in TEXTS
    if value is not None and slot.type in TIMES:
        return f"{slot.type} {quoted(value)}"
    return quoted(value) if is_plain else f"{quoted(value)}::{slot.type}"
