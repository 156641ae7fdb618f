"""Queries as SQLAlchemy's ORM writes them."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from typing import Any

import psycopg
import sqlalchemy as sa
from sqlalchemy import delete, func, select, update
from sqlalchemy.dialects.postgresql import ARRAY, INET, JSONB, TSTZRANGE, Range, distinct_on
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, aliased, joinedload, mapped_column, relationship

from tests.plans.cliffs.builders import Builder, CaughtError
from tests.plans.cliffs.shop import PAGE, hour, network, slug


class Base(DeclarativeBase):
    id: Mapped[int] = mapped_column(primary_key=True)


class Brand(Base):
    __tablename__ = "brand"
    name: Mapped[str]
    parent_id: Mapped[int | None]


class Product(Base):
    __tablename__ = "product"
    brand_id: Mapped[int] = mapped_column(sa.ForeignKey("brand.id"))
    slug: Mapped[str]
    name: Mapped[str]
    created: Mapped[datetime] = mapped_column(sa.DateTime(timezone=True))
    published: Mapped[bool]
    state: Mapped[str]
    rating: Mapped[int | None]
    tags: Mapped[list[str]] = mapped_column(ARRAY(sa.Text))
    attrs: Mapped[Any] = mapped_column(JSONB)
    sale: Mapped[Any] = mapped_column(TSTZRANGE)
    brand: Mapped[Brand] = relationship()
    variants: Mapped[list[Variant]] = relationship(order_by="Variant.id")
    reviews: Mapped[list[Review]] = relationship()


class Variant(Base):
    __tablename__ = "variant"
    product_id: Mapped[int] = mapped_column(sa.ForeignKey("product.id"))
    sku: Mapped[str]
    price: Mapped[int]
    stocks: Mapped[list[Stock]] = relationship()


class Stock(Base):
    __tablename__ = "stock"
    variant_id: Mapped[int] = mapped_column(sa.ForeignKey("variant.id"))
    warehouse: Mapped[int]
    quantity: Mapped[int]


class Review(Base):
    __tablename__ = "review"
    product_id: Mapped[int] = mapped_column(sa.ForeignKey("product.id"))
    created: Mapped[datetime] = mapped_column(sa.DateTime(timezone=True))
    stars: Mapped[int]
    address: Mapped[str] = mapped_column(INET)


def _optional(value: int) -> Any:
    return sa.bindparam("optional", value, sa.Integer)


def _brands_below(number: int) -> Any:
    tree = select(Brand.id).where(Brand.id == number).cte("tree", recursive=True)
    return select(tree.union_all(select(Brand.id).join(tree, Brand.parent_id == tree.c.id)))


def _page(query: Any, *order: Any) -> Any:
    return query.order_by(*order, Product.id).limit(PAGE)


def _of_reviews(*columns: Any) -> Any:
    return select(*columns).where(Review.product_id == Product.id).correlate(Product)


def _joined(query: Any, derived: Any) -> Any:
    """A page, with the columns of a query that has a row for each `product_id`."""
    return _page(query.add_columns(derived).outerjoin(derived, derived.c.product_id == Product.id))


def _with_last_review(query: Any) -> Any:
    last = _of_reviews(Review.stars).order_by(Review.created.desc()).limit(1).lateral()
    return _page(query.add_columns(last.c.stars).outerjoin(last, sa.true()))


def _first_of_each_brand(query: Any) -> Any:
    place = func.row_number().over(partition_by=Product.brand_id, order_by=Product.created).label("place")
    inner = query.add_columns(place).subquery()
    return select(inner).where(inner.c.place == 1).order_by(inner.c.id).limit(PAGE)


def _page_of_cte(query: Any) -> Any:
    found = aliased(Product, query.cte())
    return select(found, Brand.name).join(found.brand).order_by(found.created.desc()).limit(PAGE)


def _ids(query: Any) -> Any:
    return query.with_only_columns(Product.id)


FILTERS: dict[str, Callable[[int], Any]] = {
    "": lambda n: Product.brand_id == n,
    "no filter": lambda _: sa.true(),
    "a common value": lambda _: Product.published.is_(True),
    "a list of keys": lambda n: Product.id.in_(range(n, n + 30, 3)),
    "ANY": lambda n: Product.slug == sa.any_(sa.literal([slug(n), slug(n + 9)], ARRAY(sa.Text))),
    "a list of tuples": lambda n: sa.tuple_(Product.brand_id, Product.state).in_([(n, "live"), (n + 1, "draft")]),
    "a keyset": lambda n: sa.tuple_(Product.created, Product.id) < (hour(n % 20), n),
    "a function's index": lambda n: func.upper(Product.name) == func.upper(f"name {n}"),
    "startswith": lambda n: Product.slug.startswith(slug(n)[:-1]),
    "startswith, escaped": lambda n: Product.slug.startswith(slug(n)[:-1], autoescape=True),
    "regexp_match": lambda n: Product.slug.regexp_match(f"^{slug(n)[:-1]}"),
    "a partial index": lambda _: Product.state == "draft",
    "an array contains": lambda n: Product.tags.contains([f"tag-{n}"]),
    "JSON contains": lambda n: Product.attrs.contains({"color": n}),
    "JSON has a key": lambda n: Product.attrs.has_key(f"key-{n}"),
    "a JSON path": lambda n: Product.attrs.path_match(sa.literal_column(f"'$.color == {n}'")),
    "a range overlaps": lambda n: Product.sale.overlaps(Range(hour(n), hour(n + 2))),
    "a network": lambda n: Product.reviews.any(Review.address.op("<<=")(sa.cast(network(n), INET))),
    "has": lambda n: Product.brand.has(Brand.name == f"brand-{n}"),
    "any": lambda n: Product.variants.any(Variant.sku == f"sku-{n}"),
    "any in any": lambda n: Product.variants.any(Variant.stocks.any(Stock.warehouse == n)),
    "IN with a join": lambda n: Product.id.in_(select(Variant.product_id).join(Stock).where(Stock.warehouse == n)),
    "IN of groups": lambda n: Product.id.in_(
        select(Review.product_id)
        .where(Review.id.between(n, n + 9))
        .group_by(Review.product_id)
        .having(func.count() > 1)
    ),
    "a recursive query": lambda n: Product.brand_id.in_(_brands_below(n)),
    "a scalar subquery": lambda _: (
        Product.created == select(func.max(Product.created)).correlate(None).scalar_subquery()
    ),
    "an optional filter by OR": lambda n: sa.or_((value := _optional(n)).is_(None), Product.brand_id == value),
    "an optional filter by coalesce": lambda n: Product.brand_id == func.coalesce(_optional(n), Product.brand_id),
    "an optional filter by case": lambda n: sa.case(
        ((value := _optional(n)) > 0, Product.brand_id == value), else_=True
    ),
    "a condition = true": lambda n: (Product.brand_id == n) == sa.true(),
    "NOT over OR": lambda n: ~sa.or_(Product.id < n, Product.id > n + 5),
}
ADDITIONS: dict[str, Callable[[Any, int], Any]] = {
    "": lambda test, _: select(Product).where(test),
    "AND a common value": lambda test, _: select(Product).where(test, Product.published, Product.rating.is_not(None)),
    "AND any": lambda test, _: select(Product).where(
        test, Product.variants.any(Variant.stocks.any(Stock.quantity > 0))
    ),
    "AND NOT any": lambda test, _: select(Product).where(test, ~Product.reviews.any(Review.stars == 1)),
    "AND a count": lambda test, _: select(Product).where(test, _of_reviews(func.count()).scalar_subquery() < 3),
    "OR a key": lambda test, n: select(Product).where(test | (Product.slug == slug(n + 100))),
    "AND (OR has)": lambda test, _: select(Product).where(test, (Product.rating == 3) | Product.brand.has(parent_id=4)),
}
QUERIES: dict[str, Callable[[Any], Any]] = {
    "": _page,
    "count": lambda q: select(func.count()).select_from(q.subquery()),
    "exists": lambda q: select(q.exists()),
    "a page by time": lambda q: _page(q, Product.created.desc()).offset(PAGE),
    "a page by the parent": lambda q: _page(q.join(Product.brand), Brand.name),
    "joinedload of the parent": lambda q: _page(q.options(joinedload(Product.brand))),
    "joinedload of children": lambda q: _page(q.options(joinedload(Product.variants))),
    "a join and distinct": lambda q: _page(q.join(Product.variants).where(Variant.price > 100).distinct()),
    "distinct on": lambda q: _page(q.ext(distinct_on(Product.brand_id)), Product.brand_id),
    "group_by": lambda q: _page(q.add_columns(func.count(Review.id)).outerjoin(Product.reviews).group_by(Product.id)),
    "a join with groups": lambda q: _joined(
        q, select(Review.product_id, func.count()).group_by("product_id").subquery()
    ),
    "a column of a subquery": lambda q: _page(q.add_columns(_of_reviews(func.max(Review.created)).scalar_subquery())),
    "lateral": _with_last_review,
    "a window": lambda q: _page(q.add_columns(func.row_number().over(order_by=Product.id))),
    "a filter on a window": _first_of_each_brand,
    "a page of a CTE": _page_of_cte,
    "union_all": lambda q: sa.union_all(_ids(q), select(Brand.id)).order_by("id").limit(PAGE),
    "with_for_update": lambda q: _page(q).with_for_update(skip_locked=True, of=Product),
}
CHANGES: dict[str, Callable[[Any], Any]] = {
    "update": lambda q: update(Product).where(q.whereclause).values(rating=Product.rating + 1).returning(Product.id),
    "update from": lambda q: update(Variant).where(Variant.product_id == q.subquery().c.id).values(price=1),
    "update of a batch": lambda q: (
        update(Product).where(Product.id.in_(_page(_ids(q)).with_for_update(skip_locked=True))).values(state="old")
    ),
    "delete": lambda q: delete(Review).where(Review.product_id.in_(_ids(q))).returning(Review.id),
    "delete using": lambda q: delete(Review).where(Review.product_id == q.subquery().c.id),
}


def feed(postgres_dsn: str) -> Builder:
    """SQLAlchemy asks that server for its version and settings, and sends it no query."""
    engine = sa.create_engine("postgresql+psycopg://", creator=lambda: psycopg.connect(postgres_dsn))
    engine.connect().close()

    @sa.event.listens_for(engine, "before_cursor_execute")
    def catch(_connection: Any, cursor: Any, text: str, values: Any, *_: Any) -> None:
        raise CaughtError(text, values, cursor.connection)

    def running(make: Callable[[Any], Any]) -> Callable[[Any, int], None]:
        def run(query: Any, _: int) -> None:
            with Session(engine) as session:
                session.execute(make(query), execution_options={"synchronize_session": False})

        return run

    queries, changes = ({name: running(make) for name, make in some.items()} for some in (QUERIES, CHANGES))
    return Builder(FILTERS, ADDITIONS, queries, changes, broad=("no filter", "a common value"))
