"""Schemas of multi-tenant applications, with the tenant table and the tenant columns that a reader would name."""

from __future__ import annotations

from typing import Any, NamedTuple

import psycopg


class Case(NamedTuple):
    """A schema, and what must be inferred from it. Names in the schema `public` are unqualified."""

    sql: str
    root: str | None
    columns: dict[str, str]
    paths: dict[str, str]
    """The next table on the way to a tenant column."""


def tables(*definitions: str) -> str:
    """CREATE TABLE for each "name: columns". Every table gets the primary key `id`."""
    parts = (definition.partition(":") for definition in definitions)
    return "".join(
        f"CREATE TABLE {name} (id bigint PRIMARY KEY, x text{',' * bool(rest)}{rest});" for name, _, rest in parts
    )


def to(table: str, column: str = "", kind: str = "bigint NOT NULL") -> str:
    """A column with a foreign key."""
    return f" {column or f'{table}_id'} {kind} REFERENCES {table}"


_AUDITED = f"{to('users', 'created_by_id')}, {to('users', 'assignee_id', 'bigint')}, {to('currency')}"
CASES = {
    "users and a lookup table are referenced more often": Case(
        tables(
            "currency",
            "users",
            f"clinic: {to('currency')}, {to('users', 'owner_id')}",
            f"patient: {to('clinic')}, {_AUDITED}",
            f"visit: {to('clinic')}, {to('patient')}, {_AUDITED}",
            f"note: {_AUDITED}, {to('visit')}",
            f"scan: {_AUDITED}, {to('note')}",
            f"rate: {_AUDITED}",
        ),
        "clinic",
        {"clinic": "id", "patient": "clinic_id", "visit": "clinic_id"},
        {"note": "visit", "scan": "note"},
    ),
    "most tables belong to users, who belong to the tenant": Case(
        tables(
            "school",
            f"users: {to('school')}",
            f"room: {to('school')}",
            *(f"t{number}: {to('users', 'user_id')}" for number in range(5)),
        ),
        "school",
        {"school": "id", "users": "school_id", "room": "school_id"},
        {f"t{number}": "users" for number in range(5)},
    ),
    "users are the tenants": Case(
        tables(
            "users",
            "products",
            f"orders: {to('users', 'user_id')}",
            f"reviews: {to('users', 'user_id')}, {to('products', 'product_id')}",
            f"lines: {to('products', 'product_id')}, {to('orders', 'order_id')}",
            f"stock: {to('products', 'product_id')}",
        ),
        "users",
        {"users": "id", "orders": "user_id", "reviews": "user_id"},
        {"lines": "orders"},
    ),
    "mixed types, a cycle, two keys to the root and a column without a key": Case(
        tables(
            "organizations: parent_id bigint REFERENCES organizations",
            f"users: {to('organizations', 'last_org_id')}",
            f"project: {to('organizations', 'partner_id')}, {to('organizations', 'org_id', 'int NOT NULL')}",
            f"template: {to('organizations', 'org_id', 'smallint')}",
            f"transfer: {to('organizations', 'payer_id')}, {to('organizations', 'payee_id')}",
            f"advert: {to('organizations', 'sponsor_id', 'bigint')}",
            "event: org_slug text, organization_id bigint",
            "log: tenant_id text",
        )
        + f"ALTER TABLE organizations ADD {to('project', 'first_project_id', 'bigint')}",
        "organizations",
        {"organizations": "id", "project": "org_id", "template": "org_id", "transfer": "payer_id"}
        | {"event": "organization_id", "log": "tenant_id"},
        {},
    ),
    "composite keys": Case(
        """CREATE TABLE warehouse (w_id int PRIMARY KEY);
        CREATE TABLE item (i_id int PRIMARY KEY);
        CREATE TABLE district (d_w_id int REFERENCES warehouse, d_id int, PRIMARY KEY (d_w_id, d_id));
        CREATE TABLE orders (o_id int, o_d_id int, o_w_id int, i_id int REFERENCES item,
            PRIMARY KEY (o_w_id, o_d_id, o_id), FOREIGN KEY (o_w_id, o_d_id) REFERENCES district)""",
        "warehouse",
        {"warehouse": "w_id", "district": "d_w_id", "orders": "o_w_id"},
        {},
    ),
    "no tenant table": Case(
        tables("company: tenant_id uuid", f"deal: tenant_id uuid, {to('company')}", f"call: {to('company')}")
        + "CREATE TABLE settings (tenant_id uuid PRIMARY KEY)",
        None,
        {"company": "tenant_id", "deal": "tenant_id", "settings": "tenant_id"},
        {"call": "company"},
    ),
    "no foreign keys": Case(
        tables("accounts", "invoices: account_id bigint NOT NULL", 'notes: "accountId" int NOT NULL', "jobs"),
        "accounts",
        {"accounts": "id", "invoices": "account_id", "notes": "accountId"},
        {},
    ),
    "a policy names the tenant": Case(
        tables("a", "b", *(f"{name}: {to('a')}, {to('b')}" for name in "cd"))
        + "".join(f"CREATE POLICY own ON {name} USING (b_id = current_setting('app.b')::int);" for name in "cd"),
        "b",
        {"b": "id", "c": "b_id", "d": "b_id"},
        {},
    ),
    "partitions, inheritance and several schemas": Case(
        """CREATE SCHEMA core; CREATE SCHEMA other; CREATE DOMAIN core.slug AS varchar(20);
        CREATE TABLE core.tenant (slug text PRIMARY KEY); CREATE TABLE other.tenant (id int);
        CREATE TABLE other.thing (tenant_id text);
        CREATE TABLE core.event (id int, at int, tenant core.slug NOT NULL, PRIMARY KEY (id, at))
            PARTITION BY RANGE (at);
        CREATE TABLE core.old PARTITION OF core.event FOR VALUES FROM (0) TO (9) PARTITION BY LIST (id);
        CREATE TABLE core.oldest PARTITION OF core.old DEFAULT; CREATE TABLE core.new PARTITION OF core.event DEFAULT;
        ALTER TABLE core.oldest ADD FOREIGN KEY (tenant) REFERENCES core.tenant;
        ALTER TABLE core.new ADD FOREIGN KEY (tenant) REFERENCES core.tenant;
        CREATE TABLE remark (event int, at int, FOREIGN KEY (event, at) REFERENCES core.event);
        CREATE TABLE asset (tenant text REFERENCES core.tenant); CREATE TABLE car (seats int) INHERITS (asset)""",
        "core.tenant",
        {"core.tenant": "slug", "core.event": "tenant", "asset": "tenant", "car": "tenant"},
        {"remark": "core.event"},
    ),
    "no tenant": Case(
        tables("country", "author", f"city: {to('country')}", f"book: {to('author')}, {to('country')}"), None, {}, {}
    ),
}

PRICED = tables(
    "org",
    "status",
    f"task: {to('org', kind='int')}, {to('status')}, {to('task', 'parent_id', 'bigint')}",
    f"audit: {to('org', kind='bigint')}",
    f"task_status: {to('task')}, {to('status')}",
) + (
    """CREATE INDEX task_x_idx ON task (x) INCLUDE (org_id); CREATE INDEX ON task (x, org_id);
    INSERT INTO org SELECT generate_series(1, 100); INSERT INTO status VALUES (1);
    INSERT INTO task SELECT g, '', CASE WHEN g <= 70 THEN 1 WHEN g <= 90 THEN g END, 1 FROM generate_series(1, 100) g;
    INSERT INTO audit SELECT g, '', CASE WHEN g <= 10 THEN g END FROM generate_series(1, 100) g"""
)

_SCHEMA, _ROOT = '"s\r\\q :x %s"', '"\nDROP TABLE canary; --""\x1b[2J\u2028 tenant"'
_COLUMN = '"o\'\\, \n""tenant_id"'
HOSTILE = f"""
    CREATE TABLE canary (); CREATE SCHEMA {_SCHEMA}; CREATE TABLE {_SCHEMA}.{_ROOT} (id int PRIMARY KEY);
    CREATE TABLE {_SCHEMA}."Order" (id int CONSTRAINT {_ROOT.replace("tenant", "key")} PRIMARY KEY,
        {_COLUMN} int NOT NULL REFERENCES {_SCHEMA}.{_ROOT});
    CREATE TABLE "naïve'; --" ("select" int NOT NULL REFERENCES {_SCHEMA}.{_ROOT});
    CREATE TABLE {_ROOT} ({_COLUMN} int REFERENCES {_SCHEMA}."Order")"""


def statements_of(script: str) -> list[str]:
    """The statements of the advice, which has one on each line."""
    return [line for line in script.split("\n") if line and not line.startswith("--")]


def said(script: str) -> str:
    """The comments of the advice, as one line."""
    return " ".join(word for line in script.split("\n") if line.startswith("--") for word in line[2:].split())


def shard_keys(connection: psycopg.Connection[Any]) -> dict[str, str]:
    """The tables that declare a shard key, by their bare names."""
    rows = connection.execute("SELECT relname, reloptions FROM pg_class WHERE reloptions::text ~ 'shard_key'")
    return {name: option.removeprefix("shard_key=") for name, [option] in rows}
