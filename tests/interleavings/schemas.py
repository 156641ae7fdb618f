"""The tables of the scenes, and statements that collide on their few rows.

The order in which a statement locks rows decides about deadlocks, so both servers must read them in the same order.
The keys 1, 2 and 11 ascend by their hashes too, and 1 lies in another shard than the others. A search names `id > 0`,
so that PostgreSQL reads by the primary key.
"""

from __future__ import annotations

from typing import NamedTuple


class Table(NamedTuple):
    name: str
    columns: str
    rows: str
    """The rows with which each scene begins."""
    indexed: tuple[str, ...] = ()
    """For each secondary index, a condition that reads all of it. It begins with the index's first column."""


class Schema(NamedTuple):
    name: str
    definition: str
    tables: tuple[Table, ...]
    """Parents come before their children."""
    statements: dict[str, str]
    families: tuple[str, ...]
    """The names of statements of which all triples are played."""
    warm_up: str = ""
    """A statement that takes more locks in PostgreSQL when a session runs it for the first time."""
    bulk_work: str = "auto"
    """With "workers", a COPY of two lines takes the path of a large one."""

    def creation(self) -> str:
        """Statements that replace the tables, and fill them."""
        return f"DROP TABLE IF EXISTS {', '.join(t.name for t in self.tables)}; {self.definition}; {self.refill()}"

    def refill(self, rows: list[str] | None = None) -> str:
        """Statements that leave each table with its first rows, or with the given list of VALUES."""
        filled = zip(self.tables, rows or [table.rows for table in self.tables], strict=True)
        inserts = [f"INSERT INTO {table.name} VALUES {values}" for table, values in filled if values]
        return "; ".join([*(f"DELETE FROM {table.name}" for table in reversed(self.tables)), *inserts])


def _merge(table: str, on: str, matched: str, new: str) -> str:
    return (
        f"MERGE INTO {table} t USING (VALUES (1)) s (one) ON {on} "
        f"WHEN MATCHED THEN {matched} WHEN NOT MATCHED THEN INSERT VALUES {new}"
    )


PLAIN = Schema(
    "plain",
    "CREATE TABLE counter (id int PRIMARY KEY, n int CHECK (n >= 0))",
    (Table("counter", "id, n", "(1, 1), (2, 0)"),),
    {
        "add": "UPDATE counter SET n = n + 1 WHERE id = 1",
        "take": "UPDATE counter SET n = n - 1 WHERE id = 1 RETURNING n",
        "add_second": "UPDATE counter SET n = n + 1 WHERE id = 2",
        "set_if": "UPDATE counter SET n = 7 WHERE id = 1 AND n = 1",
        "double_all": "UPDATE counter SET n = 2 * n + 4 WHERE id IN (1, 2) RETURNING id, n",
        "add_found": "UPDATE counter SET n = n + 10 WHERE id > 0 AND n = 1 RETURNING id",
        "sum_into": "UPDATE counter SET n = (SELECT sum(n) FROM counter) WHERE id = 2",
        "rekey": "UPDATE counter SET id = 11 WHERE id = 1",
        "delete": "DELETE FROM counter WHERE id = 1",
        "delete_found": "DELETE FROM counter WHERE id > 0 AND n = 1 RETURNING id",
        "insert": "INSERT INTO counter VALUES (11, 1)",
        "insert_first": "INSERT INTO counter VALUES (1, 5)",
        "upsert": "INSERT INTO counter VALUES (1, 3) ON CONFLICT (id) DO UPDATE SET n = counter.n + 3 RETURNING n",
        "upsert_new": "INSERT INTO counter VALUES (11, 3) ON CONFLICT (id) DO UPDATE SET n = counter.n + 3",
        "merge": _merge("counter", "t.id = s.one", "UPDATE SET n = t.n + 20", "(1, 20)"),
        "for_update": "SELECT n FROM counter WHERE id = 1 FOR UPDATE",
        "for_no_key": "SELECT n FROM counter WHERE id = 1 FOR NO KEY UPDATE",
        "for_share": "SELECT n FROM counter WHERE id = 1 FOR SHARE",
        "for_key_share": "SELECT n FROM counter WHERE id = 1 FOR KEY SHARE",
        "nowait": "SELECT n FROM counter WHERE id = 1 FOR SHARE NOWAIT",
        "claim": "SELECT id FROM counter ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED",
        "read": "SELECT id, n FROM counter",
        "read_first": "SELECT n FROM counter WHERE id = 1",
        "constant": "SELECT 1",
    },
    (
        "add delete rekey for_update for_no_key for_share for_key_share",
        "take add_second set_if double_all add_found delete_found",
        "add delete rekey insert_first upsert upsert_new merge",
    ),
)

_COUNT = "DO UPDATE SET n = item.n + 100 RETURNING id, code, n"
UNIQUE = Schema(
    "unique",
    "CREATE TABLE item (id int PRIMARY KEY, code int UNIQUE, label int UNIQUE, tag int, n int); "
    "CREATE INDEX ON item (tag)",
    (
        Table(
            "item",
            "id, code, label, tag, n",
            "(1, 10, 100, 1, 0), (2, 20, 200, 2, 0)",
            ("code > 0", "label > 0", "tag > 0"),
        ),
    ),
    {
        "add": "UPDATE item SET n = n + 1 WHERE id = 1",
        "add_by_code": "UPDATE item SET n = n + 2 WHERE code = 10 RETURNING id, n",
        "retag": "UPDATE item SET tag = tag + 2 WHERE tag = 1 RETURNING id",
        "recode": "UPDATE item SET code = 30 WHERE id = 1",
        "recode_by_code": "UPDATE item SET code = NULL WHERE code = 10 RETURNING id",
        "same_code": "UPDATE item SET code = 10, n = n + 4 WHERE id = 1",
        "recode_all": "UPDATE item SET code = code + 1 WHERE id > 0",
        "relabel": "UPDATE item SET label = 300 WHERE code = 10",
        "take_code": "UPDATE item SET code = 10 WHERE id = 2",
        "pass_code": "UPDATE item SET code = code - 10 + 7 * (2 - id) WHERE id IN (1, 2) AND code >= 10",
        "rekey": "UPDATE item SET id = 11 WHERE id = 1",
        "delete": "DELETE FROM item WHERE id = 1",
        "delete_by_code": "DELETE FROM item WHERE code = 10 RETURNING id, n",
        "insert": "INSERT INTO item VALUES (11, 30, 300, 5, 0)",
        "insert_code": "INSERT INTO item VALUES (11, 10, 400, 5, 0)",
        "insert_or_not": "INSERT INTO item VALUES (11, 10, 300, 5, 0) ON CONFLICT DO NOTHING",
        "upsert_id": f"INSERT INTO item VALUES (1, 10, 100, 1, 9) ON CONFLICT (id) {_COUNT}",
        "upsert_code": f"INSERT INTO item VALUES (11, 10, 400, 5, 0) ON CONFLICT (code) {_COUNT}",
        "upsert_new": f"INSERT INTO item VALUES (11, 30, 300, 5, 0) ON CONFLICT (code) {_COUNT}",
        "upsert_two": f"INSERT INTO item VALUES (1, 10, 100, 1, 9), (2, 20, 200, 2, 9) ON CONFLICT (code) {_COUNT}",
        "upsert_recode": "INSERT INTO item VALUES (11, 40, 100, 5, 0) ON CONFLICT (label) DO UPDATE SET code = 30",
        "upsert_if": "INSERT INTO item VALUES (11, 10, 400, 5, 0) ON CONFLICT (code) DO UPDATE SET n = 50 "
        "WHERE item.n > 0",
        "merge_recode": _merge("item", "t.code = 10 * s.one", "UPDATE SET code = 30", "(11, 10, 400, 5, 0)"),
        "merge_delete": _merge("item", "t.code = 10 * s.one", "DELETE", "(11, 10, 400, 5, 0)"),
        "for_update": "SELECT id, n FROM item WHERE code = 10 FOR UPDATE",
        "for_share": "SELECT id, n FROM item WHERE label = 100 FOR SHARE",
        "for_key_share": "SELECT id, code FROM item WHERE code = 10 FOR KEY SHARE",
        "read": "SELECT id, n FROM item WHERE code = 10",
    },
    (
        "add_by_code recode take_code rekey delete insert_code upsert_code for_update",
        "add pass_code relabel upsert_recode upsert_two insert_or_not merge_recode for_key_share",
    ),
)

PARTIAL = Schema(
    "partial",
    "CREATE TABLE batch (id int PRIMARY KEY, topic int, state int, n int); "
    "CREATE UNIQUE INDEX ON batch (topic) WHERE state = 0",
    (Table("batch", "id, topic, state, n", "(1, 10, 0, 0), (2, 10, 1, 0)", ("topic > 0 AND state = 0",)),),
    {
        "add": "UPDATE batch SET n = n + 1 WHERE id = 1",
        "close": "UPDATE batch SET state = 1 WHERE topic = 10 AND state = 0 RETURNING id, n",
        "reopen": "UPDATE batch SET state = 0 WHERE id = 2",
        "retopic": "UPDATE batch SET topic = 20 WHERE id = 1",
        "delete": "DELETE FROM batch WHERE id = 1 RETURNING n",
        "insert": "INSERT INTO batch VALUES (11, 10, 0, 0)",
        "upsert": "INSERT INTO batch VALUES (11, 10, 0, 0) ON CONFLICT (topic) WHERE state = 0 "
        "DO UPDATE SET n = batch.n + 10 RETURNING id, n",
        "for_key_share": "SELECT id FROM batch WHERE id = 1 FOR KEY SHARE",
    },
    ("add close reopen delete upsert for_key_share",),
)


def _foreign(name: str, column: str, actions: str, *families: str) -> Schema:
    """A parent and a child whose foreign key refers to a column. Only the second parent has a child at first."""
    parent, child = f"{name}_parent", f"{name}_child"
    return Schema(
        name,
        f"CREATE TABLE {parent} (id int PRIMARY KEY, code int UNIQUE, n int); "
        f"CREATE TABLE {child} (id int PRIMARY KEY, ref int REFERENCES {parent} ({column}) {actions}, n int); "
        f"CREATE INDEX ON {child} (ref)",
        (
            Table(parent, "id, code, n", "(1, 1, 0), (2, 2, 0)", ("code > 0",)),
            Table(child, "id, ref, n", "(1, 2, 0)", ("ref > 0",)),
        ),
        {
            "add": f"UPDATE {parent} SET n = n + 1 WHERE id = 1",
            "recode": f"UPDATE {parent} SET code = 11 WHERE id = 1",
            "rekey": f"UPDATE {parent} SET id = 11 WHERE code = 1",
            "take_key": f"UPDATE {parent} SET {column} = 1 WHERE id = 2",
            "change_second": f"UPDATE {parent} SET {column} = 11 WHERE id = 2",
            "delete": f"DELETE FROM {parent} WHERE id = 1",
            "delete_second": f"DELETE FROM {parent} WHERE code = 2",
            "insert": f"INSERT INTO {parent} VALUES (11, 11, 0)",
            "upsert": f"INSERT INTO {parent} VALUES (1, 1, 5) ON CONFLICT (code) DO UPDATE SET n = {parent}.n + 5",
            "for_update": f"SELECT n FROM {parent} WHERE id = 1 FOR UPDATE",
            "child": f"INSERT INTO {child} VALUES (2, 1, 0)",
            "child_of_new": f"INSERT INTO {child} VALUES (11, 11, 0)",
            "children": f"INSERT INTO {child} VALUES (2, 1, 0), (11, 2, 0)",
            "move_child": f"UPDATE {child} SET ref = 1 WHERE id = 1",
            "add_child": f"UPDATE {child} SET n = n + 1 WHERE id = 1 RETURNING ref",
            "delete_child": f"DELETE FROM {child} WHERE id = 1",
            "read": f"SELECT c.id, p.id FROM {child} c LEFT JOIN {parent} p ON p.{column} = c.ref",
        },
        families,
    )


FOREIGN = (
    _foreign("to_code", "code", "", "add recode rekey delete upsert for_update child move_child"),
    _foreign("restrict", "id", "ON DELETE RESTRICT", "recode delete upsert child delete_second delete_child"),
    _foreign(
        "cascade",
        "code",
        "ON DELETE CASCADE ON UPDATE CASCADE",
        "recode take_key change_second delete_second children move_child add_child",
    ),
    _foreign("set_null", "id", "ON DELETE SET NULL ON UPDATE SET DEFAULT", "rekey delete_second child move_child"),
    _foreign("deferred", "code", "INITIALLY DEFERRED", "recode take_key delete upsert child child_of_new"),
)

DEFERRABLE = Schema(
    "deferrable",
    "CREATE TABLE seat (id int PRIMARY KEY, place int UNIQUE INITIALLY DEFERRED, n int)",
    (Table("seat", "id, place, n", "(1, 1, 0), (2, 2, 0)", ("place > 0",)),),
    {
        "add": "UPDATE seat SET n = n + 1 WHERE id = 1",
        "leave": "UPDATE seat SET place = 3 WHERE id = 1",
        "take": "UPDATE seat SET place = 1 WHERE id = 2",
        "swap": "UPDATE seat SET place = 3 - place WHERE id > 0 AND place + 0 < 3",
        "delete": "DELETE FROM seat WHERE id = 1",
        "insert": "INSERT INTO seat VALUES (11, 3, 0)",
        "insert_taken": "INSERT INTO seat VALUES (11, 1, 0)",
        "immediate": "SET CONSTRAINTS ALL IMMEDIATE",
        "for_key_share": "SELECT place FROM seat WHERE id = 1 FOR KEY SHARE",
    },
    ("leave take swap delete insert immediate",),
)

EXCLUSION = Schema(
    "exclusion",
    "CREATE EXTENSION IF NOT EXISTS btree_gist; CREATE TABLE booking "
    "(id int PRIMARY KEY, room int, during int4range, n int, EXCLUDE USING gist (room WITH =, during WITH &&))",
    (Table("booking", "id, room, during, n", "(1, 1, '[1,3)', 0), (2, 2, '[2,6)', 0)", ("room IN (1, 2, 3)",)),),
    {
        "add": "UPDATE booking SET n = n + 1 WHERE id = 1",
        "shift": "UPDATE booking SET during = '[7,9)' WHERE id = 1",
        "leave": "UPDATE booking SET room = 3 WHERE id = 1",
        "enter": "UPDATE booking SET room = 1 WHERE id = 2",
        "rekey": "UPDATE booking SET id = 11 WHERE id = 1",
        "delete": "DELETE FROM booking WHERE id = 1",
        "insert": "INSERT INTO booking VALUES (11, 1, '[5,8)', 0)",
        "insert_apart": "INSERT INTO booking VALUES (12, 1, '[20,22)', 0)",
        "insert_taken": "INSERT INTO booking VALUES (13, 1, '[2,4)', 0)",
        "insert_or_not": "INSERT INTO booking VALUES (14, 1, '[2,4)', 0) ON CONFLICT DO NOTHING",
    },
    ("add shift enter delete insert insert_apart insert_or_not",),
)

PARTITIONS = Schema(
    "partitions",
    "DROP TABLE IF EXISTS late; CREATE TABLE event (id int PRIMARY KEY, n int) PARTITION BY RANGE (id); "
    "CREATE TABLE early PARTITION OF event FOR VALUES FROM (0) TO (10); "
    "CREATE TABLE late PARTITION OF event FOR VALUES FROM (10) TO (100); "
    "CREATE TABLE note (id int PRIMARY KEY, ref int REFERENCES event ON UPDATE CASCADE)",
    (Table("event", "id, n", "(1, 0), (2, 0)"), Table("note", "id, ref", "")),
    {
        "add": "UPDATE event SET n = n + 1 WHERE id = 1",
        "add_all": "UPDATE event SET n = n + 10 WHERE id > 0 RETURNING id, n",
        "add_early": "UPDATE early SET n = n + 2 WHERE id = 1",
        "move": "UPDATE event SET id = 11 WHERE id = 1",
        "move_back": "UPDATE event SET id = 1 WHERE id = 11",
        "delete": "DELETE FROM event WHERE id = 1 RETURNING n",
        "insert": "INSERT INTO event VALUES (11, 5)",
        "upsert": "INSERT INTO event VALUES (1, 3) ON CONFLICT (id) DO UPDATE SET n = event.n + 3",
        "merge_move": _merge("event", "t.id = s.one", "UPDATE SET id = 11", "(1, 20)"),
        "for_share": "SELECT n FROM event WHERE id = 1 FOR SHARE",
        "child": "INSERT INTO note VALUES (1, 1)",
        "read": "SELECT id, n FROM event",
        "detach": "ALTER TABLE event DETACH PARTITION late",
    },
    ("add_all move move_back delete upsert child",),
    warm_up="UPDATE early SET n = n WHERE id = 1",
)

DDL = Schema(
    "ddl",
    "CREATE TABLE shelf (id int PRIMARY KEY); CREATE TABLE book (id int PRIMARY KEY, ref int, n int); "
    "CREATE INDEX book_n ON book (n)",
    (Table("shelf", "id", "(1), (2)"), Table("book", "id, ref, n", "(1, 1, 1), (2, 2, 2)", ("n > 0", "ref > 0"))),
    {
        "add": "UPDATE book SET n = n + 10 WHERE id = 1",
        "insert": "INSERT INTO book VALUES (11, 1, NULL)",
        "delete_shelf": "DELETE FROM shelf WHERE id = 1",
        "read": "SELECT id, n FROM book WHERE ref = 1",
        "unique": "CREATE UNIQUE INDEX book_ref ON book (ref)",
        "drop_index": "DROP INDEX book_n",
        "check": "ALTER TABLE book ADD CHECK (n < 10)",
        "not_null": "ALTER TABLE book ALTER n SET NOT NULL",
        "foreign_key": "ALTER TABLE book ADD FOREIGN KEY (ref) REFERENCES shelf",
        "add_column": "ALTER TABLE book ADD extra int DEFAULT 7",
        "rewrite": "ALTER TABLE book ALTER n TYPE int USING n + 1",
        "truncate": "TRUNCATE book",
        "lock": "LOCK book IN SHARE MODE",
    },
    ("insert read unique rewrite truncate", "add delete_shelf check foreign_key"),
)

FEED_OPTIONS = "(CHANGEFEED, INITIAL_SCAN, UNTIL 1)"
"""A feed that ends after its initial scan. PostgreSQL plays a plain COPY TO in its place."""


def _copies(name: str, bulk_work: str, rows: str) -> Schema:
    """COPY in both directions and feeds, beside each kind of DDL. The lines of a COPY FROM follow its first line."""
    table, spare = f"{name}_crate", f"{name}_spare"
    columns, indexed = "(id int PRIMARY KEY, code int, price numeric(9, 4))", ("code > 0",)
    return Schema(
        name,
        f"CREATE TABLE {table} {columns}; CREATE TABLE {spare} (id int PRIMARY KEY, price numeric(9, 1), code int)",
        (Table(spare, "id, price, code", ""), Table(table, "id, code, price", rows, indexed)),
        {
            "copy": f"COPY {table} (id, code, price) FROM STDIN\n11\t5\t1.2345\n12\t5\t\\N\n",
            "copy_other": f"COPY {table} FROM STDIN\n21\t6\t7\n22\t8\t9\n",
            "copy_out": f"COPY {table} TO STDOUT",
            "feed": f"COPY {table} TO STDOUT {FEED_OPTIONS}",
            "insert": f"INSERT INTO {table} (id, code, price) VALUES (11, 7, 3)",
            "read": f"SELECT id, code, price FROM {table}",
            "truncate": f"TRUNCATE {table}",
            "rewrite": f"ALTER TABLE {table} ALTER code TYPE int USING code + 1",
            "round": f"ALTER TABLE {table} ALTER price TYPE numeric(9, 2)",
            "index": f"CREATE INDEX IF NOT EXISTS {table}_code ON {table} (code)",
            "unique": f"ALTER TABLE {table} ADD UNIQUE (code)",
            "not_null": f"ALTER TABLE {table} ALTER price SET NOT NULL",
            "check": f"ALTER TABLE {table} ADD CHECK (id <> 22)",
            "foreign_key": f"ALTER TABLE {table} ADD FOREIGN KEY (id) REFERENCES {spare} NOT VALID",
            "add_column": f"ALTER TABLE {table} ADD extra int DEFAULT 7",
            "new_column": f"ALTER TABLE {table} DROP price, ADD price numeric(9, 3)",
            "recreate": f"DROP TABLE {table}; CREATE TABLE {table} {columns}",
            "swap": f"ALTER TABLE {table} RENAME TO {name}; ALTER TABLE {spare} RENAME TO {table}; "
            f"ALTER TABLE {name} RENAME TO {spare}",
        },
        ("copy copy_other read truncate", "copy_out feed add_column swap"),
        bulk_work=bulk_work,
    )


COPIES = (
    _copies("by_rows", "auto", "(1, 1, 1), (2, 2, 2)"),
    _copies("by_workers", "workers", "(1, 1, 1), (2, 2, 2)"),
    _copies("into_empty", "workers", ""),
)

SCHEMAS = {one.name: one for one in (PLAIN, UNIQUE, PARTIAL, *FOREIGN, DEFERRABLE, EXCLUSION, PARTITIONS, DDL, *COPIES)}
