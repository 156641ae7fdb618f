"""The kinds of definitions: how each holds a condition, how it is used, and how it is printed.

In the texts, $d is the definition's name, $t its own table, $s its schema, and $type the type of the column v.
$test is the condition, and $query is a query that shows it. The table `sample` has six rows, and $t the first three.
A use names no column but id, because the others may have been renamed.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

COLUMNS = "spare int, id int, n int, v $type"
_FILL = "INSERT INTO $t SELECT * FROM sample WHERE id < 4"
_TABLE = f"CREATE TABLE $t ({COLUMNS}, result bool, CONSTRAINT ${{d}}_key PRIMARY KEY (id)); {_FILL}"

_BARE = {"n": "n", "v": "v", "row": "$t"}
_CONSTANTS = {"n": "1", "v": "$constant"}


def _fields_of(row: str) -> dict[str, str]:
    return {"n": f"{row}.n", "v": f"{row}.v", "row": row}


class Kind(NamedTuple):
    made: str
    uses: Sequence[str]
    """Each is rolled back before the next."""
    printed: str
    operands: Mapping[str, str] = _BARE
    """What a condition's $n, $v and $row are here."""
    table: str = _TABLE


_ROWS = "SELECT * FROM $t"
_NEW = "SELECT * FROM $s.sample WHERE id > 3"
_EACH_NEW = [f"SELECT * FROM $s.sample WHERE id = {number}" for number in (4, 5)]
_INSERT = f"INSERT INTO $t {_NEW} RETURNING *"
_INSERT_EACH = [f"INSERT INTO $t {row}" for row in _EACH_NEW]
_INSERT_UNIQUE = f"INSERT INTO $t {_NEW} ON CONFLICT DO NOTHING RETURNING id"
_UPDATE = "UPDATE $t SET id = id + 10"
_SECURED = "ALTER TABLE $t ENABLE ROW LEVEL SECURITY"

_VIEW = "SELECT pg_get_viewdef('$s.$d'::regclass)"
_ROUTINE = "SELECT pg_get_functiondef('$s.$d'::regproc)"
_INDEX = "SELECT pg_get_indexdef(indexrelid) FROM pg_index WHERE indrelid = '$t'::regclass"
_POLICY = "SELECT pg_get_expr(coalesce(polqual, polwithcheck), polrelid) FROM pg_policy WHERE polname = '$d'"
_RULE = "SELECT pg_get_ruledef(oid) FROM pg_rewrite WHERE rulename = '$d'"
_TRIGGER = "SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE tgname = '$d'"
_DEFAULT = "SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = '$t'::regclass"
_CONSTRAINT = "SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conname = '$d'"


def _procedure(body: str, operands: Mapping[str, str] = _BARE) -> Kind:
    made = f"CREATE PROCEDURE $d(given int) LANGUAGE sql BEGIN ATOMIC {body}; END"
    return Kind(made, [f"CALL $s.$d(2); {_ROWS}"], _ROUTINE, operands)


def _upsert(arbiter: str) -> Kind:
    insert = "INSERT INTO $t SELECT * FROM sample WHERE id <= given + 2"
    return _procedure(f"{insert} ON CONFLICT {arbiter} DO UPDATE SET result = $test", _fields_of("excluded"))


def _trigger(condition: str) -> Kind:
    made = f"CREATE TRIGGER $d BEFORE UPDATE ON $t FOR EACH ROW WHEN ({condition}) EXECUTE FUNCTION skip_row()"
    return Kind(made, [f"{_UPDATE} RETURNING id"], _TRIGGER, _fields_of("new"))


KINDS = {
    "view": Kind("CREATE VIEW $d AS $query", ["SELECT * FROM $s.$d"], _VIEW),
    "check-option": Kind(
        "CREATE VIEW $d AS SELECT * FROM $t WHERE $test WITH CHECK OPTION",
        ["DELETE FROM $s.$d RETURNING *", *(f"INSERT INTO $s.$d {row}" for row in _EACH_NEW)],
        _VIEW,
    ),
    "materialized": Kind(
        "CREATE MATERIALIZED VIEW $d AS $query",
        ["RESET ROLE; REFRESH MATERIALIZED VIEW $s.$d; SELECT * FROM $s.$d"],
        _VIEW,
    ),
    "policy": Kind(f"{_SECURED}; CREATE POLICY $d ON $t USING ($test)", [_ROWS], _POLICY),
    "policy-check": Kind(f"{_SECURED}; CREATE POLICY $d ON $t FOR INSERT WITH CHECK ($test)", _INSERT_EACH, _POLICY),
    "rule": Kind(
        "CREATE RULE $d AS ON UPDATE TO $t WHERE $test DO INSTEAD NOTHING",
        [f"{_UPDATE}; {_ROWS}"],
        _RULE,
        _fields_of("old"),
    ),
    "rule-action": Kind(
        "CREATE RULE $d AS ON DELETE TO $t DO INSTEAD UPDATE $t SET result = $test WHERE $t.id = old.id",
        [f"DELETE FROM $t; {_ROWS}"],
        _RULE,
        _fields_of("$t"),
    ),
    "return": Kind(
        "CREATE FUNCTION $d(n int, v $type, given int) RETURNS bool LANGUAGE sql RETURN $test",
        ["SELECT id, $s.$d(n, v, 2) FROM $s.sample WHERE id < 4"],
        _ROUTINE,
        {"n": "n", "v": "v"},
    ),
    "select": Kind(
        "CREATE FUNCTION $d(given int) RETURNS SETOF record LANGUAGE sql BEGIN ATOMIC $query; END",
        ["SELECT $s.$d(2)"],
        _ROUTINE,
    ),
    "insert": _procedure("INSERT INTO $t (id, n, v, result) SELECT id + 10, given, v, $test FROM $t"),
    "update": _procedure("UPDATE $t SET result = $test, n = n + given"),
    "delete": _procedure("DELETE FROM $t WHERE ($test) AND id <= given"),
    "merge": _procedure(
        "MERGE INTO $t USING (VALUES (1), (2), (3), (7)) AS source (wanted) ON id = wanted"
        " WHEN MATCHED AND $test THEN UPDATE SET n = given WHEN MATCHED THEN DELETE"
        " WHEN NOT MATCHED THEN INSERT (id, n) VALUES (wanted, given)"
    ),
    "on-conflict": _upsert("(id)"),
    "on-constraint": _upsert("ON CONSTRAINT ${d}_key"),
    "when": _trigger("$test"),
    "when-rows": _trigger("old.* IS DISTINCT FROM new.* AND ($test)"),
    "default": Kind("ALTER TABLE $t ALTER result SET DEFAULT ($test)", [_INSERT], _DEFAULT, _CONSTANTS),
    "check": Kind("ALTER TABLE $t ADD CONSTRAINT $d CHECK ($test) NOT VALID", _INSERT_EACH, _CONSTRAINT),
    "generated": Kind("ALTER TABLE $t ADD $d bool GENERATED ALWAYS AS ($test) STORED", [_INSERT], _DEFAULT),
    "index": Kind("CREATE UNIQUE INDEX $d ON $t ((id % 3), ($test))", [_INSERT_UNIQUE], _INDEX),
    "predicate": Kind("CREATE UNIQUE INDEX $d ON $t ((id % 3)) WHERE $test", [_INSERT_UNIQUE], _INDEX),
    "domain": Kind(
        "CREATE DOMAIN $d AS $type CONSTRAINT $d CHECK ($test)",
        [f"SELECT v::$s.$d FROM $s.sample WHERE id = {number}" for number in (1, 2)],
        _CONSTRAINT,
        {"n": "1", "v": "VALUE"},
    ),
    "argument": Kind(
        "CREATE FUNCTION $d(x bool DEFAULT $test) RETURNS bool LANGUAGE sql AS 'SELECT x'",
        ["SELECT $s.$d()"],
        _ROUTINE,
        _CONSTANTS,
    ),
    "partition-key": Kind(
        "CREATE TABLE ${d}_yes PARTITION OF $t FOR VALUES IN (true); CREATE TABLE ${d}_no PARTITION OF $t DEFAULT",
        [f"INSERT INTO $t {_NEW} RETURNING id, tableoid::regclass"],
        "SELECT pg_get_partkeydef('$t'::regclass)",
        table=f"CREATE TABLE $t ({COLUMNS}, result bool) PARTITION BY LIST (($test))",
    ),
    "publication": Kind(
        "CREATE PUBLICATION $d FOR TABLE $t WHERE ($test)",
        [_UPDATE],  # it fails while the filter names a column outside the key
        "SELECT rowfilter FROM pg_publication_tables WHERE pubname = '$d'",
    ),
}
