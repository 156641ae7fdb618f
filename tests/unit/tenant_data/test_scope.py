"""Which tables hold a tenant, for schemas in which names mislead."""

import psycopg
import pytest

import shardforge
from shardforge.tenant_data import survey

TASK = "CREATE TABLE task (id int PRIMARY KEY, org_id int NOT NULL {}) WITH (shard_key = 'org_id');"
LINKED = "CREATE TABLE org (id int PRIMARY KEY, slug text UNIQUE);" + TASK.format("REFERENCES org")


def partitioned(name, column, *targets):
    """A table with one partition for each target, to which only that partition refers."""
    return f"CREATE TABLE {name} (kind int, {column} int NOT NULL) PARTITION BY LIST (kind);" + "".join(
        f"CREATE TABLE {name}{kind} PARTITION OF {name} FOR VALUES IN ({kind});"
        f"ALTER TABLE {name}{kind} ADD FOREIGN KEY ({column}) REFERENCES {target};"
        for kind, target in enumerate(targets)
    )


@pytest.fixture(scope="module")
def connection():
    with shardforge.connect(":memory:") as node, psycopg.connect(node.dsn) as connection:
        yield connection


@pytest.mark.parametrize(
    ("definitions", "expected"),
    [
        pytest.param(
            "CREATE TABLE org (code int PRIMARY KEY);"
            + TASK.format("REFERENCES org")
            + """CREATE TABLE part (code int PRIMARY KEY, task int NOT NULL REFERENCES task);
            CREATE TABLE country (code int) WITH (shard_key = 'code')""",
            "org(code) task(org_id) part()",
            id="a general name",
        ),
        pytest.param(
            "CREATE TABLE org (name int PRIMARY KEY);"
            + TASK.format("REFERENCES org")
            + "CREATE TABLE metric (name int) WITH (shard_key = 'name'); CREATE TABLE tag (name int)",
            "org(name) task(org_id) metric(name)?",
            id="the name of a primary key",
        ),
        pytest.param(
            LINKED + "CREATE TABLE site (org_slug text NOT NULL REFERENCES org (slug)); CREATE TABLE t (org_id uuid)",
            "org(id) task(org_id) site()",
            id="another key and another type",
        ),
        pytest.param(
            LINKED
            + """CREATE TABLE person (id int PRIMARY KEY, default_org_id int NOT NULL REFERENCES org);
            CREATE TABLE photo (person_id int NOT NULL REFERENCES person);
            CREATE TABLE visit (task_id int REFERENCES task ON DELETE SET NULL)""",
            "org(id) task(org_id) person()? photo()?",
            id="mere references",
        ),
        pytest.param(
            TASK.format("")
            + """CREATE TABLE org (id int PRIMARY KEY); CREATE SCHEMA other;
            CREATE TABLE note (org_id int REFERENCES org) WITH (shard_key = 'org_id');
            CREATE TABLE other.note (org_id int) WITH (shard_key = 'org_id')""",
            "org(id) task(org_id) note(org_id) other.note(org_id)?",
            id="a namesake",
        ),
        pytest.param(
            LINKED
            + """CREATE TABLE a (id int PRIMARY KEY, task_id int NOT NULL REFERENCES task, b_id int);
            CREATE TABLE b (id int PRIMARY KEY, a_id int NOT NULL REFERENCES a); CREATE TABLE c () INHERITS (b);
            ALTER TABLE a ADD FOREIGN KEY (b_id) REFERENCES b""",
            "org(id) task(org_id) a() b() c()",
            id="a cycle of dependents",
        ),
        pytest.param(
            LINKED
            + """CREATE TABLE person (id int PRIMARY KEY, org_id int REFERENCES org ON DELETE SET NULL);
            CREATE TABLE photo (person_id int NOT NULL REFERENCES person);
            CREATE TABLE seat (org_id int REFERENCES org ON DELETE SET NULL) WITH (shard_key = 'org_id');
            ALTER TABLE task ADD UNIQUE (org_id, id); CREATE TABLE note (org_id int, task_id int,
                FOREIGN KEY (org_id, task_id) REFERENCES task (org_id, id) ON DELETE SET NULL (task_id))""",
            "org(id) task(org_id) person(org_id)? photo()? seat(org_id) note(org_id)",
            id="rows that outlive the tenant",
        ),
        pytest.param(
            LINKED
            + "CREATE TABLE person (id int PRIMARY KEY);"
            + partitioned("file", "owner_id", "task", "person")
            + partitioned("note", "task_id", "task", "task")
            + partitioned("bill", "org_id", "org", "person"),
            "org(id) task(org_id) file()? note() bill(org_id)? person(id)?",
            id="foreign keys of single partitions",
        ),
    ],
)
def test_members_and_doubts(connection, definitions, expected):
    with connection.transaction(force_rollback=True):
        connection.execute(definitions)
        members = survey.find(connection, survey.Operand("public.task", ("7",))).scope.members
    found = (
        f"{name.removeprefix('public.')}({''.join(one.key)}){'?' * bool(one.doubt)}" for name, one in members.items()
    )
    assert sorted(found) == sorted(expected.split())
