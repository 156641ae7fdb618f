"""The oids of the types that code refers to, as plain integers. `registry` has the `SqlType` objects."""

from __future__ import annotations

from typing import Final

BOOL: Final = 16
BYTEA: Final = 17
CHAR: Final = 18
"""The one-byte "char", not char(n)."""
NAME: Final = 19
INT8: Final = 20
INT2: Final = 21
INT2VECTOR: Final = 22
INT4: Final = 23
REGPROC: Final = 24
TEXT: Final = 25
OID: Final = 26
TID: Final = 27
XID: Final = 28
CID: Final = 29
OIDVECTOR: Final = 30
JSON: Final = 114
XML: Final = 142
PG_NODE_TREE: Final = 194
POINT: Final = 600
LSEG: Final = 601
PATH: Final = 602
BOX: Final = 603
POLYGON: Final = 604
LINE: Final = 628
CIDR: Final = 650
FLOAT4: Final = 700
FLOAT8: Final = 701
UNKNOWN: Final = 705
CIRCLE: Final = 718
MACADDR8: Final = 774
MONEY: Final = 790
MACADDR: Final = 829
INET: Final = 869
TEXT_ARRAY: Final = 1009
ACLITEM: Final = 1033
BPCHAR: Final = 1042
VARCHAR: Final = 1043
DATE: Final = 1082
TIME: Final = 1083
TIMESTAMP: Final = 1114
TIMESTAMPTZ: Final = 1184
INTERVAL: Final = 1186
TIMETZ: Final = 1266
BIT: Final = 1560
VARBIT: Final = 1562
NUMERIC: Final = 1700
REFCURSOR: Final = 1790
REGPROCEDURE: Final = 2202
REGOPER: Final = 2203
REGOPERATOR: Final = 2204
REGCLASS: Final = 2205
REGTYPE: Final = 2206
RECORD: Final = 2249
CSTRING: Final = 2275
ANY: Final = 2276
ANYARRAY: Final = 2277
VOID: Final = 2278
TRIGGER: Final = 2279
INTERNAL: Final = 2281
ANYELEMENT: Final = 2283
RECORD_ARRAY: Final = 2287
ANYNONARRAY: Final = 2776
UUID: Final = 2950
PG_LSN: Final = 3220
TXID_SNAPSHOT: Final = 2970
PG_SNAPSHOT: Final = 5038
ANYENUM: Final = 3500
TSVECTOR: Final = 3614
TSQUERY: Final = 3615
EVENT_TRIGGER: Final = 3838
REGCONFIG: Final = 3734
REGDICTIONARY: Final = 3769
JSONB: Final = 3802
ANYRANGE: Final = 3831
INT4RANGE: Final = 3904
JSONPATH: Final = 4072
REGNAMESPACE: Final = 4089
REGROLE: Final = 4096
REGCOLLATION: Final = 4191
XID8: Final = 5069
CITEXT: Final = 14000
HSTORE: Final = 14300
LTREE: Final = 14600
LQUERY: Final = 14645
LTXTQUERY: Final = 14661
QUERY_INT: Final = 15200
CUBE: Final = 15600
VECTOR: Final = 15780
HALFVEC: Final = 16100
ANYMULTIRANGE: Final = 4537
ANYCOMPATIBLEMULTIRANGE: Final = 4538
ANYCOMPATIBLE: Final = 5077
ANYCOMPATIBLEARRAY: Final = 5078
ANYCOMPATIBLENONARRAY: Final = 5079
ANYCOMPATIBLERANGE: Final = 5080

INCOMPARABLE: Final = frozenset({JSON, XML, POINT, LSEG, PATH, BOX, POLYGON, LINE, CIRCLE})
"""Types without a default btree or hash class."""
UNORDERED: Final = INCOMPARABLE | {XID, CID}
"""Types without a default btree class."""
