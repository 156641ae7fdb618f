"""The tables of a shop, with the indexes that its developers would make.

The large shop begins with the rows of the small one. Each brand, product and warehouse has a few children in both.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from tests.plans.cliffs.cases import Data

PRODUCTS = 500
"""Those of the small shop."""
KEYS = range(10, 90)
"""Each table has rows with these ids, and each is the number of a warehouse."""
PAGE = 21
_REFERS = "DEFERRABLE INITIALLY DEFERRED"
_TABLES = {
    "brand": "name text NOT NULL UNIQUE, parent_id int",
    "product": f"""brand_id int NOT NULL REFERENCES brand {_REFERS}, slug text NOT NULL UNIQUE, name text NOT NULL,
        created timestamptz NOT NULL, published bool NOT NULL, state text NOT NULL, rating int, tags text[] NOT NULL,
        attrs jsonb NOT NULL, sale tstzrange NOT NULL, description text NOT NULL""",
    "variant": f"product_id int NOT NULL REFERENCES product {_REFERS}, sku text NOT NULL UNIQUE, price int NOT NULL",
    "stock": f"variant_id int NOT NULL REFERENCES variant {_REFERS}, warehouse int NOT NULL, quantity int NOT NULL",
    "review": f"""product_id int NOT NULL REFERENCES product {_REFERS}, created timestamptz NOT NULL,
        stars int NOT NULL, address inet NOT NULL""",
}
_HOUR = "timestamptz '2024-01-01 00:00+00' + g * interval '1 hour'"
_ROWS = {
    "brand": (0.2, "'brand-' || g, nullif(g / 3, 0)"),
    "product": (
        1,
        f"""(g + 4) / 5, 'item-' || lpad(g::text, 4, '0'), 'Name ' || g, {_HOUR}, g % 10 <> 0,
        CASE WHEN g IN (40, 41, 77) THEN 'draft' ELSE 'live' END, nullif(g % 7, 0), ARRAY['all', 'tag-' || g / 3],
        jsonb_build_object('color', g / 2, 'key-' || g, true), tstzrange({_HOUR}, {_HOUR} + interval '3 hours'),
        repeat(md5(g::text), 6)""",
    ),
    "variant": (2, "(g + 1) / 2, 'sku-' || g, g * 37 % 1000"),
    "stock": (1, "2 * g, g / 4, g % 5"),
    "review": (1, f"(g + 2) / 3 * 3 - 2, {_HOUR}, g % 5 + 1, inet '10.0.0.0' + g"),
}
"""By table: its rows for each product, and the values of row `g` behind its id."""
_INDEXES = (
    "brand (parent_id)",
    "product (brand_id)",
    "product (created)",
    "product (upper(name))",
    "product (created) WHERE state = 'draft'",
    "product USING gin (tags)",
    "product USING gin (attrs)",
    "product USING gist (sale)",
    "variant (product_id)",
    "variant (price)",
    "stock (variant_id)",
    "stock (warehouse)",
    "review (product_id, created)",
    "review (address)",
)


def slug(number: int) -> str:
    return f"item-{number:04}"


def hour(number: int) -> datetime:
    """When the product and the review of that number were made."""
    return datetime(2024, 1, 1, tzinfo=UTC) + timedelta(hours=number)


def network(number: int) -> str:
    """The network of four addresses that has that review's."""
    return f"10.0.0.{number // 4 * 4}/30"


def _statements(products: int) -> tuple[str, ...]:
    tables = [
        f"CREATE TABLE {name} (id int PRIMARY KEY, {columns}) WITH (autovacuum_enabled = false)"
        for name, columns in _TABLES.items()
    ]
    rows = [
        f"INSERT INTO {name} SELECT g, {values} FROM generate_series(1, {round(share * products)}) g"
        for name, (share, values) in _ROWS.items()
    ]
    return *tables, *rows, *(f"CREATE INDEX ON {index}" for index in _INDEXES), f"ANALYZE {', '.join(_TABLES)}"


SHOP = Data(_statements(PRODUCTS), _statements(4 * PRODUCTS), ("product", "product", "variant", "stock", "review"))
