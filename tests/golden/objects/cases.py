"""Generates scripts that cross each kind of object with each generic command and each kind of dependent.

A *subject* is one object in schema `s`, together with everything that can depend on it. Each command runs on a subject
in a savepoint of its own, and is followed by queries that show its effects.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

PRELUDE = """CREATE ROLE ann; CREATE ROLE bob; CREATE SCHEMA s; CREATE SCHEMA elsewhere;
    GRANT ALL ON SCHEMA s, elsewhere TO PUBLIC;
    CREATE FUNCTION fired() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RETURN NEW; END$$"""

_COLUMNS = "a int, b text"
_IN_EXPRESSIONS = (
    f"CREATE TABLE checked ({_COLUMNS}, CONSTRAINT c CHECK ({{row}}))",
    "CREATE TABLE defaulted (a bool DEFAULT ({constant}))",
    f"CREATE TABLE generated ({_COLUMNS}, g bool GENERATED ALWAYS AS ({{row}}) STORED)",
    f"CREATE TABLE parted ({_COLUMNS}) PARTITION BY LIST (({{row}}))",
    f"CREATE TABLE plain ({_COLUMNS})",
    "CREATE INDEX computed ON plain (({row}))",
    "CREATE INDEX partial ON plain (a) WHERE {row}",
    "CREATE STATISTICS counted ON ({row}) FROM plain",
    "CREATE VIEW viewed AS SELECT {row} AS x FROM plain",
    "CREATE MATERIALIZED VIEW stored AS SELECT {row} AS x FROM plain",
    "CREATE POLICY guarded ON plain USING ({row})",
    "CREATE RULE ruled AS ON INSERT TO plain WHERE {new} DO INSTEAD NOTHING",
    "CREATE TRIGGER conditional BEFORE INSERT ON plain FOR EACH ROW WHEN ({new}) EXECUTE FUNCTION fired()",
    "CREATE DOMAIN limited AS int CONSTRAINT d CHECK ({constant})",
    "CREATE DOMAIN preset AS bool DEFAULT ({constant})",
    "CREATE FUNCTION optional(x bool DEFAULT ({constant})) RETURNS int LANGUAGE sql AS 'SELECT 1'",
    "CREATE FUNCTION body() RETURNS bool LANGUAGE sql RETURN {constant}",
)
_OF_TYPE = (
    "CREATE TABLE holding (k int, one {0}, many {0}[])",
    "CREATE VIEW showing AS SELECT one FROM holding",
    "CREATE TYPE enclosing AS (k int, one {0})",
    "CREATE DOMAIN derived AS {0}",
    "CREATE FUNCTION taking({0}) RETURNS int LANGUAGE sql AS 'SELECT 1'",
    "CREATE FUNCTION giving() RETURNS {0}[] LANGUAGE sql AS 'SELECT NULL::{0}[]'",
)
_CONVERTED = ("CREATE CAST ({0} AS int) WITH FUNCTION taking", "CREATE OPERATOR !! (rightarg = {0}, function = taking)")


def _in_expressions(condition: str) -> tuple[str, ...]:
    """A definition of each kind that contains a condition over an integer `{a}` and a text `{b}`."""
    forms = {"row": ("a", "b"), "new": ("NEW.a", "NEW.b"), "constant": ("1", "'k'::text")}
    texts = {name: condition.format(a=a, b=b) for name, (a, b) in forms.items()}
    return tuple(statement.format(**texts) for statement in _IN_EXPRESSIONS)


def _of_type(name: str, *more: str) -> tuple[str, ...]:
    return tuple(statement.format(name) for statement in (*_OF_TYPE, *more))


class Subject(NamedTuple):
    """An object and its dependents."""

    designation: str
    """The object as COMMENT ON names it."""
    address: str
    """The arguments with which pg_get_object_address finds it."""
    statements: tuple[str, ...]
    drop: str = ""
    rename: str = ""
    """The DROP and RENAME commands, where they do not follow from `designation`."""


_TABLE = "CREATE TABLE s.t (id int CONSTRAINT k PRIMARY KEY, a int CONSTRAINT positive CHECK (a > 0), b text)"
_GENERATED = "ALTER TABLE s.t ADD twice int GENERATED ALWAYS AS (a * 2) STORED"
_GREATER = "CREATE FUNCTION s.f(int, int) RETURNS bool LANGUAGE sql IMMUTABLE AS 'SELECT $1 > $2'"
_SIGN = "CREATE OPERATOR s.### (leftarg = int, rightarg = int, function = s.f)"
_ENUM = "CREATE TYPE s.e AS ENUM ('x', 'y')"
_SUM = "CREATE AGGREGATE s.total(int) (sfunc = int4pl, stype = int)"
_READERS = (
    "CREATE VIEW reading AS SELECT a FROM s.t",
    "CREATE VIEW above AS SELECT * FROM reading",
    "CREATE MATERIALIZED VIEW copied AS SELECT a FROM s.t",
    "CREATE FUNCTION reads() RETURNS int LANGUAGE sql RETURN (SELECT max(a) FROM s.t)",
    "CREATE TABLE other (n int)",
    "CREATE POLICY visible ON other USING (n IN (SELECT a FROM s.t))",
    "CREATE RULE echo AS ON INSERT TO other DO ALSO SELECT a FROM s.t",
)
_OF_COLUMN = (
    "CREATE INDEX on_a ON s.t (a)",
    "CREATE INDEX on_double ON s.t ((a * 2)) WHERE b <> ''",
    "CREATE STATISTICS s.both_columns ON a, b FROM s.t",
    "CREATE TRIGGER watching BEFORE UPDATE OF a ON s.t FOR EACH ROW EXECUTE FUNCTION fired()",
    "CREATE TRIGGER comparing BEFORE UPDATE ON s.t FOR EACH ROW WHEN (NEW.a > 1) EXECUTE FUNCTION fired()",
    "CREATE SEQUENCE s.numbers OWNED BY s.t.a",
    "CREATE TABLE drawing (n bigint DEFAULT nextval('s.numbers'))",
    "CREATE PUBLICATION changes FOR TABLE s.t (id, a) WHERE (a > 0)",
)
_REFERRING = "CREATE TABLE referring (id int CONSTRAINT fk REFERENCES s.t)"
_PARTED = (
    "CREATE TABLE s.t (id int CONSTRAINT k PRIMARY KEY, a int, b text) PARTITION BY LIST (id)",
    "CREATE TABLE s.part PARTITION OF s.t FOR VALUES IN (1)",
    "CREATE INDEX i ON s.t (a)",
    "CREATE TRIGGER g BEFORE INSERT ON s.t FOR EACH ROW EXECUTE FUNCTION fired()",
    "CREATE VIEW of_part AS SELECT a FROM s.part",
)
_FAMILY = (
    "CREATE FUNCTION s.hashed(int, bigint) RETURNS bigint LANGUAGE sql IMMUTABLE AS 'SELECT $1 + $2'",
    "CREATE OPERATOR FAMILY s.fam USING hash",
    "CREATE OPERATOR CLASS s.ops FOR TYPE int USING hash FAMILY s.fam"
    " AS OPERATOR 1 =, FUNCTION 2 s.hashed(int, bigint)",
    "CREATE TABLE spread (a int) PARTITION BY HASH (a s.ops)",
)
_SEARCH = (
    "CREATE TEXT SEARCH DICTIONARY s.words (template = simple)",
    "CREATE TEXT SEARCH CONFIGURATION s.search (parser = default)",
    "ALTER TEXT SEARCH CONFIGURATION s.search ADD MAPPING FOR asciiword WITH s.words",
)
_EVENT_TRIGGER = (
    "CREATE FUNCTION s.f() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END'",
    "CREATE EVENT TRIGGER e ON sql_drop WHEN TAG IN ('DROP FUNCTION') EXECUTE FUNCTION s.f()",
)

SUBJECTS = {
    "table": Subject(
        "TABLE s.t",
        "'table', '{s,t}', '{}'",
        (_TABLE, _GENERATED, *_READERS, *_OF_COLUMN, _REFERRING, "CREATE TABLE child () INHERITS (s.t)"),
    ),
    "row type": Subject("TABLE s.t", "'table', '{s,t}', '{}'", (_TABLE, *_of_type("s.t", *_CONVERTED))),
    "partitioned table": Subject("TABLE s.t", "'table', '{s,t}', '{}'", _PARTED),
    "partition": Subject("TABLE s.part", "'table', '{s,part}', '{}'", _PARTED),
    "column": Subject(
        "COLUMN s.t.a",
        "'table column', '{s,t,a}', '{}'",
        (_TABLE, _GENERATED, *_READERS, *_OF_COLUMN),
        "ALTER TABLE s.t DROP a",
        "ALTER TABLE s.t RENAME a TO renamed",
    ),
    "column of partitions": Subject(
        "COLUMN s.t.a",
        "'table column', '{s,t,a}', '{}'",
        _PARTED,
        "ALTER TABLE s.t DROP a",
        "ALTER TABLE s.t RENAME a TO renamed",
    ),
    "view": Subject("VIEW s.t", "'view', '{s,t}', '{}'", ("CREATE VIEW s.t AS SELECT 1 AS a", *_READERS)),
    "materialized view": Subject(
        "MATERIALIZED VIEW s.t",
        "'materialized view', '{s,t}', '{}'",
        ("CREATE MATERIALIZED VIEW s.t AS SELECT 1 AS a", "CREATE INDEX i ON s.t (a)", *_READERS),
    ),
    "sequence": Subject(
        "SEQUENCE s.q",
        "'sequence', '{s,q}', '{}'",
        ("CREATE SEQUENCE s.q", *_in_expressions("'s.q'::regclass::oid::int > {a}")),
    ),
    "identity sequence": Subject(
        "SEQUENCE s.t_id_seq",
        "'sequence', '{s,t_id_seq}', '{}'",
        ("CREATE TABLE s.t (id int GENERATED ALWAYS AS IDENTITY)",),
    ),
    "index": Subject(
        "INDEX s.i",
        "'index', '{s,i}', '{}'",
        (
            _TABLE,
            "CREATE UNIQUE INDEX i ON s.t (a)",
            "CREATE TABLE referring (a int CONSTRAINT fk REFERENCES s.t (a))",
            "CREATE VIEW naming AS SELECT 's.i'::regclass",
        ),
    ),
    "index of a constraint": Subject("INDEX s.k", "'index', '{s,k}', '{}'", (_TABLE,)),
    "partitioned index": Subject("INDEX s.i", "'index', '{s,i}', '{}'", _PARTED),
    "index of a partition": Subject("INDEX s.part_a_idx", "'index', '{s,part_a_idx}', '{}'", _PARTED),
    "primary key": Subject(
        "CONSTRAINT k ON s.t",
        "'table constraint', '{s,t,k}', '{}'",
        (_TABLE, _REFERRING, "CREATE VIEW grouped AS SELECT id, a FROM s.t GROUP BY id"),
        "ALTER TABLE s.t DROP CONSTRAINT k",
        "ALTER TABLE s.t RENAME CONSTRAINT k TO renamed",
    ),
    "domain constraint": Subject(
        "CONSTRAINT c ON DOMAIN s.d",
        "'domain constraint', '{s.d}', '{c}'",
        ("CREATE DOMAIN s.d AS int CONSTRAINT c CHECK (VALUE > 0)",),
        "ALTER DOMAIN s.d DROP CONSTRAINT c",
        "ALTER DOMAIN s.d RENAME CONSTRAINT c TO renamed",
    ),
    "trigger": Subject("TRIGGER g ON s.t", "'trigger', '{s,t,g}', '{}'", _PARTED),
    "trigger of a partition": Subject("TRIGGER g ON s.part", "'trigger', '{s,part,g}', '{}'", _PARTED),
    "policy": Subject(
        "POLICY p ON s.t", "'policy', '{s,t,p}', '{}'", (_TABLE, "CREATE POLICY p ON s.t TO ann USING (a > 0)")
    ),
    "rule": Subject(
        "RULE r ON s.t", "'rule', '{s,t,r}', '{}'", (_TABLE, "CREATE RULE r AS ON DELETE TO s.t DO INSTEAD NOTHING")
    ),
    "enum": Subject(
        "TYPE s.e",
        "'type', '{s.e}', '{}'",
        (_ENUM, *_of_type("s.e", *_CONVERTED), *_in_expressions("CASE WHEN {a} > 0 THEN 'x'::s.e END IS NULL")),
    ),
    "composite type": Subject(
        "TYPE s.c",
        "'type', '{s.c}', '{}'",
        ("CREATE TYPE s.c AS (n int)", *_of_type("s.c", *_CONVERTED, "CREATE TABLE typed OF {0}")),
    ),
    "range type": Subject(
        "TYPE s.r", "'type', '{s.r}', '{}'", ("CREATE TYPE s.r AS RANGE (subtype = int)", *_of_type("s.r"))
    ),
    "domain": Subject(
        "DOMAIN s.d",
        "'type', '{s.d}', '{}'",
        ("CREATE DOMAIN s.d AS int", *_of_type("s.d"), *_in_expressions("{a}::s.d > 0")),
    ),
    "function": Subject(
        "FUNCTION s.f(int, int)", "'function', '{s,f}', '{int,int}'", (_GREATER, *_in_expressions("s.f({a}, 1)"))
    ),
    "function of others": Subject(
        "FUNCTION s.f(int, int)",
        "'function', '{s,f}', '{int,int}'",
        (_GREATER, _SIGN, *_in_expressions("{a} OPERATOR(s.###) 1")),
    ),
    "trigger function": Subject("FUNCTION fired()", "'function', '{fired}', '{}'", _PARTED),
    "transition function": Subject(
        "FUNCTION s.f(int, int)",
        "'function', '{s,f}', '{int,int}'",
        (
            "CREATE FUNCTION s.f(int, int) RETURNS int LANGUAGE sql AS 'SELECT $1 + $2'",
            "CREATE AGGREGATE total(int) (sfunc = s.f, stype = int)",
            "CREATE VIEW summed AS SELECT total(1)",
        ),
    ),
    "procedure": Subject(
        "PROCEDURE s.p(text)",
        "'procedure', '{s,p}', '{text}'",
        ("CREATE PROCEDURE s.p(text) LANGUAGE sql AS 'SELECT 1'",),
    ),
    "aggregate": Subject(
        "AGGREGATE s.total(int)", "'aggregate', '{s,total}', '{int}'", (_SUM, "CREATE VIEW summed AS SELECT s.total(1)")
    ),
    "operator": Subject(
        "OPERATOR s.### (int, int)",
        "'operator', '{s,###}', '{int,int}'",
        (_GREATER, _SIGN, *_in_expressions("{a} OPERATOR(s.###) 1")),
    ),
    "cast": Subject(
        "CAST (varchar AS s.e)", "'cast', '{varchar}', '{s.e}'", (_ENUM, "CREATE CAST (varchar AS s.e) WITH INOUT")
    ),
    "collation": Subject(
        "COLLATION s.c",
        "'collation', '{s,c}', '{}'",
        (
            "CREATE COLLATION s.c (locale = 'C')",
            "CREATE TABLE holding (k int, one text COLLATE s.c)",
            "CREATE TABLE keyed (b text) PARTITION BY RANGE (b COLLATE s.c)",
            "CREATE DOMAIN derived AS text COLLATE s.c",
            "CREATE TYPE enclosing AS (k int, one text COLLATE s.c)",
            *_in_expressions("{b} COLLATE s.c < 'm'"),
            "CREATE INDEX ordered ON plain (b COLLATE s.c)",
        ),
    ),
    "text search configuration": Subject(
        "TEXT SEARCH CONFIGURATION s.search",
        "'text search configuration', '{s,search}', '{}'",
        (*_SEARCH, *_in_expressions("to_tsvector('s.search', {b}) IS NULL")),
    ),
    "text search dictionary": Subject(
        "TEXT SEARCH DICTIONARY s.words", "'text search dictionary', '{s,words}', '{}'", _SEARCH
    ),
    "statistics object": Subject(
        "STATISTICS s.x", "'statistics object', '{s,x}', '{}'", (_TABLE, "CREATE STATISTICS s.x ON a, b FROM s.t")
    ),
    "operator class": Subject("OPERATOR CLASS s.ops USING hash", "'operator class', '{hash,s,ops}', '{}'", _FAMILY),
    "operator family": Subject("OPERATOR FAMILY s.fam USING hash", "'operator family', '{hash,s,fam}', '{}'", _FAMILY),
    "publication": Subject(
        "PUBLICATION p",
        "'publication', '{p}', '{}'",
        (_TABLE, "CREATE PUBLICATION p FOR TABLE s.t, TABLES IN SCHEMA elsewhere"),
    ),
    "event trigger": Subject("EVENT TRIGGER e", "'event trigger', '{e}', '{}'", _EVENT_TRIGGER),
    "event trigger function": Subject("FUNCTION s.f()", "'function', '{s,f}', '{}'", _EVENT_TRIGGER),
    "schema": Subject(
        "SCHEMA s",
        "'schema', '{s}', '{}'",
        (
            _TABLE,
            _ENUM,
            _GREATER,
            _SIGN,
            _SUM,
            *_SEARCH,
            *_READERS,
            _REFERRING,
            "CREATE COLLATION s.c (locale = 'C')",
            "CREATE PUBLICATION p FOR TABLES IN SCHEMA s",
            "ALTER DEFAULT PRIVILEGES IN SCHEMA s GRANT SELECT ON TABLES TO ann",
        ),
    ),
    "role": Subject(
        "ROLE ann",
        "'role', '{ann}', '{}'",
        (
            _TABLE,
            _GREATER,
            _SIGN,
            "GRANT SELECT (a), UPDATE ON s.t TO ann",
            "ALTER OPERATOR s.### (int, int) OWNER TO ann",
            "CREATE POLICY p ON s.t TO ann USING (true)",
        ),
    ),
}

_OF_USERS = "(objid >= 16384 OR classid = 'pg_default_acl'::regclass)"
_PRESENT = f"""(SELECT DISTINCT classid, objid, objsubid FROM pg_depend WHERE {_OF_USERS}) o,
    pg_identify_object(classid, objid, objsubid) i"""
_ABSENT_HERE = r"pg_toast|RI_Constraint|^(function s\.r(_multirange)?\(|cast from s\.r to)"
"""Matches the objects that only PostgreSQL creates: TOAST tables, foreign key triggers, and constructors of ranges."""

IDENTITIES = f"""SELECT * FROM (SELECT pg_describe_object(classid, objid, objsubid) AS d, i.*,
    a.object_names, a.object_args FROM {_PRESENT},
    pg_identify_object_as_address(classid, objid, objsubid) a) x WHERE d !~ '{_ABSENT_HERE}'"""
DEPENDENCIES = f"""SELECT DISTINCT * FROM (SELECT pg_describe_object(classid, objid, objsubid) AS d,
    pg_describe_object(refclassid, refobjid, refobjsubid) AS r, deptype FROM pg_depend WHERE {_OF_USERS}) x
    WHERE d !~ '{_ABSENT_HERE}' AND r !~ '^language '
    AND NOT (deptype = 'n' AND (d LIKE 'rule % on ' || r OR d LIKE 'type %[]'))"""
"""Omits the rows that decide nothing: on languages, of a rule on its own relation, and of an array on a collation."""
SURVIVORS = f"""SELECT * FROM (SELECT DISTINCT pg_describe_object(classid, objid, objsubid) AS d FROM pg_depend
    WHERE {_OF_USERS}) x WHERE d !~ '{_ABSENT_HERE}'"""
ROLES = """SELECT pg_describe_object(classid, objid, objsubid), refobjid::regrole, deptype FROM pg_shdepend
    WHERE refobjid >= 16384"""
_ADDRESS = "current_setting('the.class')::oid, current_setting('the.oid')::oid, current_setting('the.column')::int"
IDENTITY = f"""SELECT pg_describe_object({_ADDRESS}), i.*, a.*, (o.classid, o.objid, o.objsubid) = ({_ADDRESS})
    FROM pg_identify_object({_ADDRESS}) i, pg_identify_object_as_address({_ADDRESS}) a,
    pg_get_object_address(a.type, a.object_names, a.object_args) o"""
COMMENTS = """SELECT pg_describe_object(classoid, objoid, objsubid), description,
    CASE objsubid WHEN 0 THEN obj_description(objoid, classoid::regclass::name) END
    FROM pg_description WHERE description = 'noted' UNION ALL
    SELECT pg_describe_object(classoid, objoid, 0), description, NULL FROM pg_shdescription
    WHERE description = 'noted'"""
_REPORTING = """CREATE FUNCTION report() RETURNS event_trigger LANGUAGE plpgsql AS $$ DECLARE line text; BEGIN
    FOR line IN {} ORDER BY 1 LOOP RAISE NOTICE '%', line; END LOOP; END $$"""
REPORTING_DROPS = (
    _REPORTING.format(f"""SELECT concat_ws(' | ', object_type, object_identity, schema_name, object_name, original,
        normal AND object_identity !~ '_RETURN|multirange|]$') FROM pg_event_trigger_dropped_objects()
        WHERE object_type || ' ' || object_identity !~ '{_ABSENT_HERE}|^cast .s.r AS'"""),
    "CREATE EVENT TRIGGER reporting ON sql_drop EXECUTE FUNCTION report()",
)
"""Ignores `normal` for the implied objects that PostgreSQL also reaches by a dependency that decides nothing."""
REPORTING_COMMANDS = (
    _REPORTING.format("""SELECT concat_ws(' | ', command_tag, object_type, object_identity, schema_name)
        FROM pg_event_trigger_ddl_commands()"""),
    "CREATE EVENT TRIGGER reporting ON ddl_command_end EXECUTE FUNCTION report()",
)


def commands(subject: Subject) -> dict[str, str]:
    """The generic commands on a subject. The grammar rejects some of them for some kinds."""
    alter = f"ALTER {subject.designation}"
    return {
        "comment": f"COMMENT ON {subject.designation} IS 'noted'",
        "owner": f"{alter} OWNER TO ann",
        "rename": subject.rename or f"{alter} RENAME TO renamed",
        "move": f"{alter} SET SCHEMA elsewhere",
        "drop": subject.drop or f"DROP {subject.designation}",
    }


def setup(subject: Subject) -> str:
    """The script that creates a subject, and saves its address in settings."""
    saved = f"""SELECT set_config('the.class', classid::text, false), set_config('the.oid', objid::text, false),
        set_config('the.column', objsubid::text, false) FROM pg_get_object_address({subject.address})"""
    return "; ".join((PRELUDE, *subject.statements, saved))


def trials(subject: Subject) -> Iterator[tuple[str, list[str]]]:
    """Yield named sequences of statements. Each sequence stops at its first error, and is rolled back."""
    command = commands(subject)
    yield "identity", [IDENTITY]
    yield "identities", [IDENTITIES]
    yield "dependencies", [DEPENDENCIES, ROLES]
    yield "drop", [command["drop"], SURVIVORS]
    yield "cascade", [f"{command['drop']} CASCADE", SURVIVORS]
    yield "drop owned", [command["owner"], "DROP OWNED BY ann CASCADE", SURVIVORS, ROLES]
    yield "comment", [command["comment"], COMMENTS]
    yield "owner", [command["owner"], ROLES, "DROP ROLE ann"]
    yield "rename", [command["rename"], IDENTITY]
    yield "move", [command["move"], IDENTITY]
    for name, statement in command.items():
        yield f"{name} by another role", ["SET ROLE bob", statement]
    yield "reported cascade", [*REPORTING_DROPS, f"{command['drop']} CASCADE"]
    for name in ("comment", "owner", "rename", "move"):
        yield f"reported {name}", [*REPORTING_COMMANDS, command[name]]
