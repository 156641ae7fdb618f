"""SQL types: their Python values, and the codecs that read, write and order those values.

Callers ask `registry` for a type's codec by oid. A type module declares its codecs in a tuple `CODECS` (see `base`),
and the registry imports it on first use. Values are immutable. A type that PostgreSQL has and that lacks a codec here
can be named, but reading, writing or storing it raises 0A000.

PURE, and so is every module of the package.
"""

CALLS_MAY_YIELD = True  # the alarm may stop what it calls: any expression may yield
