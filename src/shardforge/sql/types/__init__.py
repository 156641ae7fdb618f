"""SQL types: their Python values, and the codecs that parse, format and order those values.

Callers get a type's codec from `registry` by oid. A type module declares its codecs in a tuple `CODECS` (see `base`),
and the registry imports the module on first use. Values are immutable. A PostgreSQL type that has no codec here can be
named, but reading, writing or storing a value of it raises 0A000.

PURE, and so is every module of the package.
"""

CALLS_MAY_YIELD = True  # callees may be preempted: any expression can yield
