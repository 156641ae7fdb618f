"""Implements, in PL/pgSQL, the built-in functions that run a query passed as text, such as ts_stat.

Written this way, they run the query with EXECUTE in the caller's session. `calls` looks them up in `PROVIDED` by oid.
The text search functions append the query to an empty SELECT with UNION ALL, which checks the number and types of its
columns.

Source: PostgreSQL 15, src/backend/utils/adt/{tsvector_op,tsquery_rewrite}.c.
"""

from __future__ import annotations

from typing import Final

from shardforge.sql.catalog.descriptors import Routine
from shardforge.sql.catalog.routine_parts import Parameter
from shardforge.sql.functions.contrib.tablefunc import TEXT_ROWS
from shardforge.sql.functions.textsearch.queries import REWRITE, STATISTICS, STATISTICS_BY_WEIGHT
from shardforge.sql.types import oids

_PG_CATALOG: Final = 11

_STATISTICS_SOURCE: Final = r"""
begin
  return query execute
    'select lexeme, count(*)::int, sum(coalesce(cardinality(positions), 1))::int
     from (select null::tsvector where false union all (' || rtrim(query, E'; \n\t') || E'\n)) as _(vector),
       unnest(vector)
     group by lexeme';
end
"""

_BY_WEIGHT_SOURCE: Final = r"""
declare
  known text := regexp_replace(weights, '[^a-dA-D]', '', 'g');
begin
  if known <> '' then
    query := 'select ts_filter(vector, ' || quote_literal(string_to_array(known, null)) || '::"char"[])
      from (select null::tsvector where false union all (' || rtrim(query, E'; \n\t') || E'\n)) as _(vector)';
  end if;
  return query select * from ts_stat(query);
end
"""

_REWRITE_SOURCE: Final = r"""
declare
  target tsquery;
  substitute tsquery;
begin
  for target, substitute in execute
    'select null::tsquery, null::tsquery where false union all (' || rtrim(pairs, E'; \n\t') || E'\n)'
  loop
    if target is not null and substitute is not null then
      tree := ts_rewrite(tree, target, substitute);
    end if;
  end loop;
  return ts_rewrite(tree, !! tree, '');  -- its negation is not in it, but its parts get their order
end
"""

_TEXT_ROWS_SOURCE: Final = r"""
declare
  names text := (select string_agg('c' || g, ',') from generate_series(1, width) g);
begin
  return query execute
    'select array[' || replace(names, ',', '::text,') || '::text]
     from (' || rtrim(query, E'; \n\t') || E'\n) as _(' || names || ')';
end
"""

OPEN_QUERY: Final = 2924
"""The oid of query_to_xml, reused for the helper that opens a cursor for a read-only query."""
_OPEN_QUERY_SOURCE: Final = """
declare
  opened refcursor;
begin
  open opened for execute query;
  return opened;
end
"""

_COUNTS: Final = (
    Parameter("word", oids.TEXT, "o"),
    Parameter("ndoc", oids.INT4, "o"),
    Parameter("nentry", oids.INT4, "o"),
)


def _statistics(oid: int, source: str, *parameters: str) -> Routine:
    given = [Parameter(name, oids.TEXT) for name in parameters]
    return Routine(
        id=oid,
        name="ts_stat",
        schema_id=_PG_CATALOG,
        language="plpgsql",
        source=source,
        parameters=(*given, *_COUNTS),
        result_type=oids.RECORD,
        returns_set=True,
    )


PROVIDED: Final = {
    STATISTICS: _statistics(STATISTICS, _STATISTICS_SOURCE, "query"),
    STATISTICS_BY_WEIGHT: _statistics(STATISTICS_BY_WEIGHT, _BY_WEIGHT_SOURCE, "query", "weights"),
    REWRITE: Routine(
        id=REWRITE,
        name="ts_rewrite",
        schema_id=_PG_CATALOG,
        language="plpgsql",
        source=_REWRITE_SOURCE,
        parameters=(Parameter("tree", oids.TSQUERY), Parameter("pairs", oids.TEXT)),
        result_type=oids.TSQUERY,
    ),
    OPEN_QUERY: Routine(
        id=OPEN_QUERY,
        name="query_to_xml",
        schema_id=_PG_CATALOG,
        language="plpgsql",
        source=_OPEN_QUERY_SOURCE,
        parameters=(Parameter("query", oids.TEXT),),
        result_type=oids.TEXT,
        volatility="s",
    ),
    TEXT_ROWS: Routine(
        id=TEXT_ROWS,
        name="crosstab",
        schema_id=_PG_CATALOG,
        language="plpgsql",
        source=_TEXT_ROWS_SOURCE,
        parameters=(Parameter("query", oids.TEXT), Parameter("width", oids.INT4)),
        result_type=oids.TEXT_ARRAY,
        returns_set=True,
    ),
}
"""The routines, by function oid."""
