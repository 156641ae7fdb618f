"""Defines the extensions that every node has.

Their types and functions are rows of `pgdata`, and a script creates any other objects.
"""

from __future__ import annotations

from functools import cache
from itertools import permutations
from typing import Final

from shardforge.sql import pgdata
from shardforge.sql.extensions.control import Control
from shardforge.sql.extensions.package import Package, Script

PLPGSQL: Final = "plpgsql"
"""Every database has this extension, without a descriptor."""
PLPGSQL_OID: Final = 13559
PLPGSQL_VERSION: Final = "1.0"
_FORMER_VERSIONS: Final = {"vector": "0.5.1"}
"""Versions from earlier releases, which scripts and dumps can still name. A database always gets the newest objects."""
_SCRIPTS: Final = {
    "earthdistance": """
        CREATE DOMAIN @extschema@.earth AS @extschema:cube@.cube
        CONSTRAINT not_point CHECK (@extschema:cube@.cube_is_point(value))
        CONSTRAINT not_3d CHECK (@extschema:cube@.cube_dim(value) <= 3)
        CONSTRAINT on_surface CHECK (
            abs(@extschema:cube@.cube_distance(value, '(0)'::@extschema:cube@.cube) / @extschema@.earth() - '1'::float8)
            < '10e-7'::float8)""",
    "pg_stat_statements": """
        CREATE VIEW @extschema@.pg_stat_statements AS SELECT * FROM pg_stat_statements(true);
        CREATE VIEW @extschema@.pg_stat_statements_info AS SELECT * FROM pg_stat_statements_info();
        GRANT SELECT ON @extschema@.pg_stat_statements, @extschema@.pg_stat_statements_info TO PUBLIC""",
}


@cache
def packages() -> dict[str, Package]:
    """The built-in extensions, by name."""
    control = Control(PLPGSQL_VERSION, comment="PL/pgSQL procedural language", trusted=True, schema="pg_catalog")
    found = {PLPGSQL: Package(PLPGSQL, control, [(PLPGSQL_VERSION,)], {})}
    for name, row in pgdata.extensions().items():
        control = Control(
            row.version, comment=row.comment, requires=row.requires, trusted=row.trusted, relocatable=row.relocatable
        )
        versions = {row.version, _FORMER_VERSIONS.get(name, row.version)}
        found[name] = Package(name, control, [*permutations(versions, 1), *permutations(versions, 2)], {})
    return found


def text_of(name: str, script: Script) -> str:
    """The statements of a built-in script."""
    return _SCRIPTS.get(name, "") if len(script) == 1 else ""
