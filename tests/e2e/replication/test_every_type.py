"""Every type with its extreme values, and every kind of object, arrive equal by each path, or the command fails.

The types and kinds come from their registries. Each test also names what may fail, so a path cannot refuse everything.
"""

from __future__ import annotations

import csv
import re
from collections.abc import Iterator

import psycopg
import pytest

from shardforge.encoding.storedtypes import kind_of, range_of, subtype_of
from shardforge.sql.catalog.kinds import KIND_OF
from shardforge.sql.types import registry
from tests.e2e.commands import command
from tests.e2e.replication.conftest import run
from tests.e2e.servers import ServerProcess
from tests.e2e.waiting import until

pytestmark = pytest.mark.e2e

TEXTS = ["", " a ", "\\.", "\\N", "NULL", 'a"b,\r\n\t\\', "\U0010ffffİ", "1.250"]
FLOATS = ["NaN", "Infinity", "-Infinity", "-0", "0.1"]
MOMENTS = ["infinity", "-infinity", "4713-01-01 BC", "9999-12-31 23:59:59.999999", "294276-12-31 23:59:59.999999"]
POINTS = "(1e308,-5e-324),(0.30000000000000004,-0)"
RANGES = {
    "int4": "[-2147483648,2147483647)",
    "int8": "[-9223372036854775808,9223372036854775807)",
    "num": "(-Infinity,1.10]",
    "date": '["4713-01-01 BC",infinity]',
    "ts": '(-infinity,"294276-12-31 23:59:59.999999"]',
    "tstz": '["1800-01-01 00:00:00.000001+00",infinity)',
}
VALUES = {
    **dict.fromkeys(("text", "varchar", "bpchar", "citext", "refcursor"), TEXTS),
    **dict.fromkeys(("oid", "xid", "cid"), ("0", "4294967295")),
    **dict.fromkeys(("timestamp", "timestamptz"), MOMENTS),
    **dict.fromkeys(("pg_snapshot", "txid_snapshot"), ("1:9223372036854775807:5,6",)),
    **{f"{name}range": ["empty", "(,)", text] for name, text in RANGES.items()},
    **{f"{name}multirange": ["{}", f"{{{text}}}"] for name, text in RANGES.items()},
    "bool": ["t", "f"],
    "bytea": ["", "\\x00ff5c"],
    "char": ["", "\\", "\\377"],
    "name": ["", "n" * 63],
    "int2": ["-32768", "32767"],
    "int4": ["-2147483648", "2147483647"],
    "int8": ["-9223372036854775808", "9223372036854775807"],
    "xid8": ["0", "18446744073709551615"],
    "float4": [*FLOATS, "3.4028235e38", "1e-45"],
    "float8": [*FLOATS, "1.7976931348623157e308", "5e-324", "0.30000000000000004"],
    "numeric": [*FLOATS, "1.2500", "1e1000", "-1e-1000"],
    "money": ["-92233720368547758.08", "92233720368547758.07"],
    "date": ["infinity", "-infinity", "4713-01-01 BC", "9999-12-31", "5874897-12-31"],
    "time": ["00:00", "23:59:59.999999", "24:00"],
    "timetz": ["00:00+15:59", "24:00-15:59"],
    "interval": ["178000000 years", "-1 mon 2147483647 days -00:00:00.000001", "2562047788:00:54"],
    "tid": ["(0,0)", "(4294967295,65535)"],
    "pg_lsn": ["0/0", "FFFFFFFF/FFFFFFFF"],
    "uuid": ["00000000-0000-0000-0000-000000000000", "ffffffff-ffff-ffff-ffff-ffffffffffff"],
    "bit": ["", "0", "100000001"],
    "varbit": ["", "0", "100000001"],
    "json": ["null", ' {"a": 1,  "a": 1e400} ', '"\\u0000"'],
    "jsonb": ["null", '{"": [1.10, 1e400, "\\n"]}'],
    "jsonpath": ['strict $."a b"[*] ? (@ > 1.10)'],
    "xml": ["", "a<b c='&amp;'/>"],
    "point": ["(NaN,Infinity)", "(1e308,-5e-324)"],
    "lseg": [POINTS],
    "box": [POINTS],
    "polygon": [POINTS],
    "path": [f"[{POINTS}]", f"({POINTS})"],
    "line": ["{1e308,0.30000000000000004,0}"],
    "circle": ["<(1e308,0.1),0>"],
    "inet": ["0.0.0.0/0", "10.0.0.1/8", "::ffff:255.255.255.255"],
    "cidr": ["::/0", "255.255.255.255/32"],
    "macaddr": ["ff:ff:ff:ff:ff:ff"],
    "macaddr8": ["00:00:00:00:00:00:00:ff"],
    "tsvector": ["", "'a''b':1A,16383 'ü'"],
    "tsquery": ["!a:*AB <16383> ('b c' | d)"],
    "aclitem": ["=r/ann", "ann=a*w/ann"],
    "int2vector": ["", "-32768 32767"],
    "oidvector": ["", "0 4294967295"],
    "regclass": ["-", "pg_class", "app.item", "app.item_pkey", "app.item_id_seq", "app.link"],
    "regtype": ["int4", "app.mood[]", "app.item", "app.relation", "app.span", "app.span_multirange"],
    "regproc": ["-", "app.same"],
    "regprocedure": ["app.same(int,int)"],
    "regoper": ["0", "||/"],
    "regoperator": ["+(int,int)"],
    "regconfig": ["simple", "app.words"],
    "regdictionary": ["app.plain"],
    "regcollation": ["app.bytes"],
    "regnamespace": ["public", "app"],
    "regrole": ["ann"],
    "hstore": ["", '""=>NULL, "a\\""=>"NULL"'],
    "ltree": ["", "a.b_1"],
    "lquery": ["*{1,2}.!a|b@*"],
    "ltxtquery": ["a* & !b@"],
    "query_int": ["1 & !(2 | 2147483647)"],
    "cube": ["(1e308,-Infinity),(0.30000000000000004,2)"],
    "vector": ["[3.4028235e38,1e-45,-0]"],
    "halfvec": ["[65504,6e-8]"],
    "app.mood": ["", "calm"],
    "app.relation": ["app.item"],
    "app.span": ["[-Infinity,0.30000000000000004]"],
    "app.link": ["(,)", '("","{app.item,NULL}")'],
}
WITHOUT_INPUT = {"pg_node_tree", "unknown"}
WITHOUT_ARRAY = {"int2vector", "oidvector"}
OF_VECTOR = {"vector", "halfvec"}
"""PostgreSQL's own packages lack this extension."""
OBJECTS = {
    "Database": "",
    "Role": "CREATE ROLE ann",
    "Schema": "CREATE SCHEMA app; GRANT USAGE ON SCHEMA app TO ann",
    "Extension": "; ".join(f"CREATE EXTENSION {name}" for name in ("citext", "hstore", "ltree", "cube", "intarray")),
    "Enum": "CREATE TYPE app.mood AS ENUM ('', 'calm')",
    "Domain": "CREATE DOMAIN app.relation AS regclass CHECK (VALUE <> 0)",
    "RangeType": "CREATE TYPE app.span AS RANGE (subtype = float8)",
    "CompositeType": "CREATE TYPE app.link AS (note text, targets regclass[])",
    "Collation": "CREATE COLLATION app.bytes (locale = 'C')",
    "SearchDictionary": "CREATE TEXT SEARCH DICTIONARY app.plain (template = simple)",
    "SearchConfiguration": "CREATE TEXT SEARCH CONFIGURATION app.words (copy = simple)",
    "Routine": """CREATE FUNCTION app.same(int, int) RETURNS bool IMMUTABLE LANGUAGE sql AS 'SELECT $1 = $2';
        CREATE OPERATOR app.=== (function = app.same, leftarg = int, rightarg = int);
        CREATE FUNCTION app.pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'""",
    "OperatorFamily": "CREATE OPERATOR FAMILY app.family USING hash",
    "OperatorClass": """CREATE OPERATOR CLASS app.class FOR TYPE int USING hash FAMILY app.family
        AS OPERATOR 1 app.===, FUNCTION 1 hashint4(int)""",
    "Table": """CREATE TABLE app.item (id serial PRIMARY KEY, up int REFERENCES app.item CHECK (up > 0));
        CREATE TRIGGER pass BEFORE INSERT ON app.item FOR EACH ROW EXECUTE FUNCTION app.pass();
        CREATE POLICY own ON app.item TO ann USING (up > 1); COMMENT ON TABLE app.item IS 'items'""",
    "View": "CREATE VIEW app.shown AS TABLE app.item; CREATE MATERIALIZED VIEW app.kept AS SELECT 7 AS n",
    "Sequence": "CREATE SEQUENCE app.numbers; SELECT setval('app.numbers', 4611686018427387904)",
    "ExtendedStatistics": "CREATE STATISTICS app.pairs ON id, up FROM app.item",
    "EventTrigger": """CREATE FUNCTION app.refuse() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN ASSERT false; END';
        CREATE EVENT TRIGGER frozen ON ddl_command_start WHEN TAG IN ('DROP RULE') EXECUTE FUNCTION app.refuse();
        ALTER EVENT TRIGGER frozen ENABLE ALWAYS""",
    "Publication": "CREATE PUBLICATION all_values FOR TABLES IN SCHEMA public",
    "Subscription": "CREATE SUBSCRIPTION idle CONNECTION 'host=127.0.0.1' PUBLICATION p WITH (connect = false)",
}
OTHER_DATA = "SELECT n, lo_get(7), nextval('app.numbers') > 4611686018427387904 FROM app.kept"


def table_of(name: str) -> str:
    return "of_" + name.replace(".", "_")


def type_of(name: str) -> str:
    return name if "." in name else f'"{name}"'


def create_tables(connection, names) -> None:
    for name in names:
        array = "text" if name in WITHOUT_ARRAY else type_of(name)
        connection.execute(f"CREATE TABLE {table_of(name)} (id int PRIMARY KEY, v {type_of(name)}, a {array}[])")


def fill(connection, names, first: int = 0) -> None:
    """Give each value a row of its own, and put it into an array with NULL and with bounds in the next."""
    statements = []
    for name in names:
        rows = [f"({first}, NULL, NULL)", f"({first + 1}, NULL, '{{}}')"]
        for text in VALUES[name]:
            value = f"{psycopg.sql.quote(text)}::{type_of(name)}"
            rows.append(f"({first + len(rows)}, {value}, NULL)")
            if name not in WITHOUT_ARRAY:
                rows.append(f"({first + len(rows)}, NULL, ARRAY[{value}, NULL])")
        if name not in WITHOUT_ARRAY:
            rows.append(f"({first + len(rows)}, NULL, array_fill({value}, '{{1,2}}', '{{-1,0}}'))")
        statements.append(f"INSERT INTO {table_of(name)} VALUES {', '.join(rows)}")
    connection.execute("; ".join(statements).encode())


def define(dsn: str, names) -> None:
    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute("CREATE EXTENSION vector;" * ("vector" in names) + "; ".join(OBJECTS.values()))
        connection.execute("SELECT lo_from_bytea(7, 'large')")
        create_tables(connection, names)


def contents(dsn: str, names=VALUES) -> dict[str, list[tuple]]:
    """The texts of all rows, by their types."""
    with psycopg.connect(dsn, autocommit=True, options="-c timezone=UTC -c extra_float_digits=3") as connection:
        query = "SELECT id, ROW(v, a)::text FROM {} ORDER BY id"
        return {name: connection.execute(query.format(table_of(name))).fetchall() for name in names}


def definitions(dsn: str, *options: str) -> list[str]:
    dump = run("pg_dump", "--schema-only", "--no-subscriptions", *options, dsn)
    return re.sub(r"(?m)^(-- Dumped|\\(un)?restrict).*", "", dump).splitlines()


def other_data(dsn: str) -> list[tuple]:
    with psycopg.connect(dsn, autocommit=True) as connection:
        return connection.execute(OTHER_DATA).fetchall()


def accepting(kinds: set[str], *words: object) -> None:
    """Run a command, which must fail for exactly these kinds of loss, and then succeed with what it has printed."""
    done = command(*words)
    options = re.findall(r"--accept \S+", done.stderr)
    assert ({option.split()[1] for option in options}, bool(done.returncode)) == (kinds, bool(kinds)), done.stderr
    if kinds:
        done = command(*words, *" ".join(options).split())
        assert not done.returncode, done.stdout + done.stderr


def load(connection, name: str, data: bytes, options: str) -> None:
    with connection.cursor().copy(f"COPY {table_of(name)} FROM STDIN ({options})") as copy:
        copy.write(data)


@pytest.fixture(scope="module")
def origin(tmp_path_factory) -> Iterator[ServerProcess]:
    """A node with all values and objects. Its database has settings by which their texts would lose something."""
    node = ServerProcess(tmp_path_factory.mktemp("origin"))
    try:
        node.start()
        define(node.dsn, VALUES)
        with node.connect() as connection:
            fill(connection, VALUES)
            connection.execute("ALTER DATABASE shardforge SET extra_float_digits = -5")
        yield node
    finally:
        node.kill()


@pytest.fixture
def empty_twin(fresh) -> ServerProcess:
    """Another node with the same definitions under other oids, and no rows."""
    fresh.start()
    with fresh.connect() as connection:
        connection.execute("CREATE TABLE shift (id serial); DROP TABLE shift")
    define(fresh.dsn, VALUES)
    return fresh


def test_each_type_and_each_kind_of_object_has_its_examples():
    stored = {one.name for one in registry.all_types() if kind_of(one.oid) or subtype_of(one.oid) or range_of(one.oid)}
    assert stored - WITHOUT_INPUT | WITHOUT_ARRAY == {name for name in VALUES if "." not in name}
    assert {kind.__name__ for kind in KIND_OF} == OBJECTS.keys()


@pytest.mark.slow
@pytest.mark.needs("pg_dump")
def test_backup_and_restore(origin, fresh, tmp_path):
    fresh.start()
    accepting(set(), "backup", "create", tmp_path / "backups", "--host", origin.advertised)
    restore = ("restore", tmp_path / "backups", "--host", fresh.advertised)
    expected = contents(origin.dsn), definitions(origin.dsn), [(7, b"large", True)]
    for database, options in (("shardforge", ()), ("copy", ("--database", "shardforge", "--as", "copy"))):
        accepting({"subscriptions"}, *restore, *options)
        dsn = f"{fresh.dsn} dbname={database}"
        assert (contents(dsn), definitions(dsn), other_data(dsn)) == expected


@pytest.mark.slow
def test_salvage(origin, empty_twin, tmp_path):
    with origin.connect() as connection:
        connection.execute("CREATE DATABASE mold IS_TEMPLATE true")
    with psycopg.connect(origin.dsn, dbname="mold", autocommit=True) as connection:
        connection.execute("CREATE TABLE t AS SELECT 1 AS n")
    out = tmp_path / "saved"
    accepting(set(), "salvage", out, "--dsn", origin.dsn)
    with empty_twin.connect() as connection:
        for name in VALUES:
            load(connection, name, (out / f"shardforge/public.{table_of(name)}.csv").read_bytes(), "FORMAT csv, HEADER")
    assert contents(empty_twin.dsn) == contents(origin.dsn)
    files = ("mold/public.t.csv", "shardforge/app.kept.csv", "shardforge/large_objects/7")
    assert [(out / file).read_text() for file in files] == ["n\n1\n", "n\n7\n", "large"]
    sequences = {row["sequence"]: row for row in csv.DictReader((out / "sequences.csv").read_text().splitlines())}
    assert int(sequences["numbers"]["last_value"]) >= 1 << 62


@pytest.mark.slow
def test_a_subscription(origin, empty_twin):
    with origin.connect() as publisher, empty_twin.connect() as subscriber:
        subscriber.execute(f"CREATE SUBSCRIPTION s CONNECTION {psycopg.sql.quote(origin.dsn)} PUBLICATION all_values")
        until(lambda: not subscriber.execute("SELECT FROM pg_subscription_rel WHERE srsubstate <> 'r'").fetchall())
        assert contents(empty_twin.dsn) == contents(origin.dsn)
        fill(publisher, VALUES, 100)
        until(lambda: subscriber.execute("SELECT FROM of_text WHERE id = 100").fetchall())
        assert contents(empty_twin.dsn) == contents(origin.dsn)
        subscriber.execute("DROP SUBSCRIPTION s")


@pytest.mark.slow
@pytest.mark.parametrize("file_format", ["csv", "parquet"])
def test_a_file(origin, empty_twin, file_format):
    expected, refused = contents(origin.dsn), set()
    with origin.connect() as reader, empty_twin.connect() as writer:
        reader.execute("SET extra_float_digits = 1")  # as in PostgreSQL, CSV obeys it

        def is_copied(name: str, condition: str) -> bool:
            query = f"COPY (SELECT * FROM {table_of(name)} WHERE {condition}) TO STDOUT (FORMAT {file_format})"
            try:
                with reader.cursor().copy(query) as copy:
                    data = b"".join(copy)
                load(writer, name, data, f"FORMAT {file_format}")
            except psycopg.DataError, psycopg.NotSupportedError:
                return False
            return True

        for name, rows in expected.items():
            if not is_copied(name, "true"):  # one refused value must not hide the others
                expected[name] = [row for row in rows if is_copied(name, f"id = {row[0]}")]
                refused |= {(name, row[1]) for row in rows if row not in expected[name] and "]=" not in row[1]}
    found = contents(empty_twin.dsn)
    assert {name: set(found[name]) ^ set(rows) for name, rows in expected.items() if found[name] != rows} == {}
    beyond_parquet = {"date", "time", "timestamp", "timestamptz", "interval", *WITHOUT_ARRAY}
    assert {name for name, _ in refused} <= (set() if file_format == "csv" else beyond_parquet)


@pytest.mark.slow
@pytest.mark.parametrize("suffix", ["csv", "jsonl"])
def test_export_and_import(origin, empty_twin, tmp_path, suffix):
    """One table has a column of each type."""
    columns = ", ".join(
        f'(SELECT {column} FROM {table_of(name)} WHERE id = n) AS "{name}{mark}"'
        for name in VALUES
        for column, mark in (("v", ""), ("a", "[]"))
    )
    expected = contents(origin.dsn)
    ids = {name: sorted({int(row[0]) for row in rows}) for name, rows in expected.items()}
    query = f"SELECT n AS id, {columns} FROM unnest(ARRAY{sorted(set().union(*ids.values()))}) n"
    file = tmp_path / f"wide.{suffix}"
    accepting({"formulas"} if suffix == "csv" else set(), "export", file, "--query", query, "--from", origin.dsn)
    with empty_twin.connect() as connection:
        connection.execute(f"CREATE TABLE wide AS {query} WITH NO DATA")
        accepting(set(), "import", file, "--append", "--decimal", "point", "--to", empty_twin.dsn)
        for name in VALUES:
            rows = f'SELECT id, "{name}", "{name}[]" FROM wide WHERE id = ANY (ARRAY{ids[name]})'
            connection.execute(f"INSERT INTO {table_of(name)} {rows}")
    assert contents(empty_twin.dsn) == expected


@pytest.mark.slow
def test_a_migration_and_its_rollback(postgres, programs, fresh):
    names = [name for name in VALUES if name not in OF_VECTOR]
    define(postgres.dsn, names)
    fresh.start()
    migrate = ("migrate", postgres.dsn, "--host", fresh.advertised, "--pg-dump", programs / "pg_dump")
    with psycopg.connect(postgres.dsn, autocommit=True) as old, fresh.connect() as new:
        fill(old, names)
        old.execute("ALTER DATABASE shardforge SET extra_float_digits = -5")
        accepting({"locale", "replication"}, *migrate)
        fill(old, names, 100)
        accepting(set(), *migrate, "--finish", "--reverse")
        assert contents(fresh.dsn, names) == contents(postgres.dsn, names)
        assert other_data(fresh.dsn) == [(7, b"large", True)]
        fill(new, names, 200)
        accepting(set(), *migrate, "--back")
    assert contents(fresh.dsn, names) == contents(postgres.dsn, names)
    assert definitions(fresh.dsn) == definitions(postgres.dsn, "--no-publications")
