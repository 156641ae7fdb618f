"""Describes the storable types and their structure by oid alone, so that storage needs no catalog. PURE.

PostgreSQL's own types are listed here. An extension's type has a `StoredForm` in its own module instead, which the
registry of SQL types announces with `declare` when it is imported.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

DOTTED_CITEXT: Final = 9978
DOTTED_CITEXT_ARRAY: Final = 9979
"""Pseudo-types that select the key encoding of citext and citext[] that releases up to 0.6.0 used.

That encoding does not lower-case U+0130, the capital I with a dot. No value has these types.
"""

KIND_OF: Final[dict[int, str]] = {
    16: "bool",
    17: "bytea",
    18: "text",
    19: "text",
    20: "int8",
    21: "int2",
    23: "int4",
    24: "oid",
    25: "text",
    26: "oid",
    27: "tid",
    28: "oid",
    29: "oid",
    114: "json",
    142: "json",
    194: "json",
    600: "point",
    601: "lseg",
    602: "path",
    603: "box",
    604: "polygon",
    628: "line",
    650: "bytea",
    700: "float4",
    701: "float8",
    705: "text",
    718: "circle",
    774: "bytea",
    790: "int8",
    829: "bytea",
    869: "bytea",
    1033: "json",
    1042: "bpchar",
    1043: "text",
    1082: "date",
    1083: "time",
    1114: "timestamp",
    1184: "timestamp",
    1186: "interval",
    1266: "timetz",
    1560: "text",
    1562: "text",
    1700: "numeric",
    1790: "json",
    2202: "oid",
    2203: "oid",
    2204: "oid",
    2205: "oid",
    2206: "oid",
    2950: "uuid",
    2970: "json",
    3220: "xid8",
    3614: "tsvector",
    3615: "text",
    3734: "oid",
    3769: "oid",
    3802: "jsonb",
    4072: "jsonpath",
    4089: "oid",
    4096: "oid",
    4191: "oid",
    5038: "json",
    5069: "xid8",
    DOTTED_CITEXT: "citext",
}
"""Type oid -> how its values are stored; arrays are in ELEMENT_OF."""

ELEMENT_OF: Final[dict[int, int]] = {
    DOTTED_CITEXT_ARRAY: DOTTED_CITEXT,
    22: 21,
    30: 26,
    143: 142,
    199: 114,
    271: 5069,
    629: 628,
    651: 650,
    719: 718,
    775: 774,
    791: 790,
    1000: 16,
    1001: 17,
    1002: 18,
    1003: 19,
    1005: 21,
    1007: 23,
    1008: 24,
    1009: 25,
    1010: 27,
    1011: 28,
    1012: 29,
    1014: 1042,
    1015: 1043,
    1016: 20,
    1017: 600,
    1018: 601,
    1019: 602,
    1020: 603,
    1021: 700,
    1022: 701,
    1027: 604,
    1028: 26,
    1034: 1033,
    1040: 829,
    1041: 869,
    1115: 1114,
    1182: 1082,
    1183: 1083,
    1185: 1184,
    1187: 1186,
    1231: 1700,
    1270: 1266,
    1561: 1560,
    1563: 1562,
    2201: 1790,
    2207: 2202,
    2208: 2203,
    2209: 2204,
    2210: 2205,
    2211: 2206,
    2949: 2970,
    2951: 2950,
    3221: 3220,
    3643: 3614,
    3645: 3615,
    3735: 3734,
    3770: 3769,
    3807: 3802,
    3905: 3904,
    3907: 3906,
    3909: 3908,
    3911: 3910,
    3913: 3912,
    3927: 3926,
    4073: 4072,
    4090: 4089,
    4097: 4096,
    4192: 4191,
    5039: 5038,
    6150: 4451,
    6151: 4532,
    6152: 4533,
    6153: 4534,
    6155: 4535,
    6157: 4536,
}
"""Array type oid -> its element type's oid."""

_SUBTYPE_OF: Final = {3904: 23, 3906: 1700, 3908: 1114, 3910: 1184, 3912: 1082, 3926: 20}
"""Range type oid -> the type of its bounds."""
_RANGE_OF: Final = {4451: 3904, 4532: 3906, 4533: 3908, 4534: 3910, 4535: 3912, 4536: 3926}
"""Multirange type oid -> the type of its ranges."""
_MULTIRANGE_OF: Final = {ranges: multirange for multirange, ranges in _RANGE_OF.items()}

ENUM_OIDS: Final = range(1 << 30, 1 << 31)
"""The oids of enums (even) and of their array types (odd, one more than the element type).

No other type has such an oid, so the kind of type follows from the oid. Only its name and labels need a catalog.
"""

COMPOSITE_OIDS: Final = range(1 << 28, 1 << 29)
"""The oids of composite types (even) and of their array types (odd). A value carries its own field types."""

ROW_OIDS: Final = range(1 << 27, 1 << 28)
"""The oids of the row types of tables and views (even) and of their array types (odd)."""

RECORD_OIDS: Final = range(ROW_OIDS.start, COMPOSITE_OIDS.stop)
"""The union of ROW_OIDS and COMPOSITE_OIDS, whose values are stored in the same way."""

RANGE_OIDS: Final = range(1 << 31, 1 << 32)
"""The oids of user-defined range types and their related types.

From the highest bit down: a one, the subtype's index in `_RANGE_SUBTYPES` (6 bits), a serial number (23 bits), and the
variant (2 bits): the range, its array, the multirange, or the multirange's array.
"""
_RANGE_SUBTYPES: Final = tuple(
    map(
        int,
        "16 17 18 19 20 21 23 25 26 700 701 774 790 829 869 1042 1043 1082 1083 1114 1184 1186 1266 1560 1562 1700 2950"
        " 3802 5069 14000".split(),
    )
)
"""FROZEN: the subtypes that user-defined ranges support. Append new ones at the end."""


class StoredForm(NamedTuple):
    """How an extension's type is stored in rows and in keys. FROZEN once released."""

    kind: str
    """The storage kind. A type that names one of `KIND_OF` has its values and encodings, and needs no functions."""
    encode: Callable[[Any], bytes] | None = None
    decode: Callable[[bytes], Any] | None = None
    key: Callable[[Any], bytes] | None = None
    """The key form, which is equal exactly for equal values. It is escaped, so one key may be a prefix of another."""
    is_ordered: bool = True
    """Whether keys sort as the values do. Otherwise they serve only `=`."""


_DECLARED: Final[dict[int, Callable[[], StoredForm | None]]] = {}


def declare(oid: int, array: int, load: Callable[[], StoredForm | None]) -> None:
    """Announce an extension's type and its array type. `load` imports the type's module, so it runs on first use."""
    _DECLARED[oid] = load
    ELEMENT_OF[array] = oid


def form_of(oid: int) -> StoredForm | None:
    """The stored form of an extension's type, or None for any other type."""
    return _DECLARED[oid]() if oid in _DECLARED else None


def range_type_oid(subtype: int, number: int) -> int:
    """The oid for a user-defined range type over `subtype`, or 0 if that subtype is unsupported."""
    if subtype not in _RANGE_SUBTYPES:
        return 0
    return RANGE_OIDS.start | _RANGE_SUBTYPES.index(subtype) << 25 | (number % (1 << 23)) << 2


def kind_of(oid: int) -> str:
    """The storage kind of a type, or "" if it has none. An enum value is stored as its sort position."""
    if oid in KIND_OF:
        return KIND_OF[oid]
    form = form_of(oid)
    return form.kind if form is not None else "enum" if oid in ENUM_OIDS and oid % 2 == 0 else ""


def element_of(oid: int) -> int:
    """The element type of an array type that can be stored, else 0."""
    if oid in ELEMENT_OF:
        return ELEMENT_OF[oid]
    return oid - 1 if oid % 2 and (oid >= ENUM_OIDS.start or oid in RECORD_OIDS) else 0


def with_dotted_i(oid: int) -> int:
    """Return the type whose key encoding matches what releases up to 0.6.0 wrote for `oid`. Only citext differs."""
    return DOTTED_CITEXT if oid == 14000 else DOTTED_CITEXT_ARRAY if ELEMENT_OF.get(oid) == 14000 else oid


def is_composite(oid: int) -> bool:
    """Whether the oid is a user-defined composite type, or the row type of a user table or view."""
    return oid in RECORD_OIDS and oid % 2 == 0


def subtype_of(oid: int) -> int:
    """The type of the bounds of a range type, else 0."""
    if oid in RANGE_OIDS:
        index = oid >> 25 & 63
        return _RANGE_SUBTYPES[index] if oid % 4 == 0 and index < len(_RANGE_SUBTYPES) else 0
    return _SUBTYPE_OF.get(oid, 0)


def range_of(oid: int) -> int:
    """The range type of a multirange type, else 0."""
    if oid in RANGE_OIDS:
        return oid - 2 if oid % 4 == 2 else 0
    return _RANGE_OF.get(oid, 0)


def multirange_of(oid: int) -> int:
    """The multirange type of a range type."""
    return oid + 2 if oid in RANGE_OIDS else _MULTIRANGE_OF[oid]
