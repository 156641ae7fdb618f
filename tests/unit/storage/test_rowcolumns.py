"""Many rows read as columns are what reading each row gives."""

import datetime
import random
from decimal import Decimal

import pytest

from shardforge.sql.types import oids
from shardforge.sql.types.datetime.calendar import DATE_INFINITY
from shardforge.storage.rows.rowblocks import rows_of
from shardforge.storage.rows.rowcodec import RowCodec
from shardforge.storage.rows.rowcolumns import OutOfRangeError, RowColumns

DAY_0, MOMENT_0 = datetime.date(2000, 1, 1), datetime.datetime(2000, 1, 1)  # noqa: DTZ001  # all are in UTC
TEXTS = ["", "a", "twelve bytes", "thirteen byte", "é" * 7, "x" * 100]
MAKERS = {
    oids.BOOL: lambda r: r.random() < 0.5,
    oids.INT2: lambda r: r.randint(-(2**15), 2**15 - 1),
    oids.INT4: lambda r: r.randint(-(2**31), 2**31 - 1),
    oids.INT8: lambda r: r.randint(-(2**63), 2**63 - 1),
    oids.FLOAT8: lambda r: r.random(),
    oids.DATE: lambda r: r.randint(-20_000, 20_000),
    oids.TIMESTAMPTZ: lambda r: r.randint(-(10**15), 10**15),
    oids.UUID: lambda r: r.randbytes(16),
    oids.TEXT: lambda r: r.choice(TEXTS),
    oids.BPCHAR: lambda r: r.choice(TEXTS),
    oids.NUMERIC: lambda r: Decimal(r.randint(-(10**9), 10**9)).scaleb(-r.randint(0, 5)),
}
SHOWN = {
    oids.DATE: lambda value: DAY_0 + datetime.timedelta(value),
    oids.TIMESTAMPTZ: lambda value: MOMENT_0 + datetime.timedelta(microseconds=value),
    oids.NUMERIC: str,
}


def shown(type_oid, value):
    """A value as Arrow gives it."""
    return value if value is None else SHOWN.get(type_oid, lambda same: same)(value)


@pytest.mark.parametrize("seed", range(20))
def test_columns_hold_what_rows_hold(seed):
    r = random.Random(seed)
    columns = [(number, r.choice(list(MAKERS))) for number in range(1, r.randint(2, 20))]
    nulls = r.choice([0.0, 0.3])
    rows = [
        tuple(None if r.random() < nulls else MAKERS[type_oid](r) for _, type_oid in columns)
        for _ in range(r.randint(1, 300))
    ]
    codec = RowCodec([columns])
    wanted = r.sample([number for number, _ in columns], r.randint(1, len(columns)))
    types = dict(columns)
    found = RowColumns([columns], wanted).read(rows_of([codec.encode(row) for row in rows]))
    for number, array in zip(wanted, found, strict=True):
        assert array.to_pylist() == [shown(types[number], row[number - 1]) for row in rows]


def test_rows_older_than_a_column_have_its_first_default():
    old, new = [(1, oids.INT4)], [(1, oids.INT4), (2, oids.TEXT), (3, oids.INT8), (4, oids.DATE)]
    missing = {2: "as it was", 3: 7}
    rows = [RowCodec([old]).encode((5,)), RowCodec([old, new], missing).encode((6, "new", None, 1))]
    found = RowColumns([old, new], [1, 2, 3, 4], missing).read(rows_of(rows))
    assert [array.to_pylist() for array in found] == [
        [5, 6],
        ["as it was", "new"],
        [7, None],
        [None, datetime.date(2000, 1, 2)],
    ]


def test_an_infinite_date_is_none_that_a_column_can_hold():
    columns = [(1, oids.DATE)]
    codec = RowCodec([columns])
    with pytest.raises(OutOfRangeError) as raised:
        RowColumns([columns], [1]).read(rows_of([codec.encode((0,)), codec.encode((DATE_INFINITY,))]))
    assert raised.value.column == 1
