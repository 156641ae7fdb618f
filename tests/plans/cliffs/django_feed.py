"""Queries as Django writes them. This module configures Django, so only the search's own process imports it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import django
from django.conf import settings
from django.contrib.postgres.aggregates import ArrayAgg
from django.contrib.postgres.expressions import ArraySubquery
from django.contrib.postgres.fields import ArrayField, DateTimeRangeField
from django.db import connection, models, transaction
from django.db.models import Case, Count, Exists, F, Max, Min, OuterRef, Q, Subquery, Sum, Value, When, Window
from django.db.models.functions import Coalesce, Lag, RowNumber
from django.db.models.lookups import Exact
from psycopg.conninfo import conninfo_to_dict

from tests.plans.cliffs.builders import Builder, CaughtError
from tests.plans.cliffs.shop import PAGE, hour, network, slug

_DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql"}}
settings.configure(DATABASES=_DATABASES, INSTALLED_APPS=[__package__], TIME_ZONE="UTC")
django.setup()


@models.GenericIPAddressField.register_lookup
class InNetwork(models.Lookup):
    """Django has no lookup for networks, so applications add one like this."""

    lookup_name, prepare_rhs = "in_network", False

    def as_sql(self, compiler: Any, connection: Any) -> tuple[str, list[Any]]:
        (left, ours), (right, theirs) = self.process_lhs(compiler, connection), self.process_rhs(compiler, connection)
        return f"{left} <<= {right}", [*ours, *theirs]


def _model(name: str, /, **fields: Any) -> Any:
    meta = type("Meta", (), {"db_table": name.lower()})
    key = models.IntegerField(primary_key=True)
    return type(name, (models.Model,), {"__module__": __name__, "Meta": meta, "id": key, **fields})


def _parent(model: Any, children: str, *, null: bool = False) -> Any:
    return models.ForeignKey(model, models.DO_NOTHING, related_name=children, null=null)


_text, _number, _moment, _truth = models.TextField, models.IntegerField, models.DateTimeField, models.BooleanField
Brand = _model("Brand", name=_text(unique=True), parent=_parent("self", "children", null=True))
Product = _model(
    "Product",
    brand=_parent(Brand, "products"),
    slug=_text(unique=True),
    name=_text(),
    created=_moment(),
    published=_truth(),
    state=_text(),
    rating=_number(null=True),
    tags=ArrayField(_text()),
    attrs=models.JSONField(),
    sale=DateTimeRangeField(),
    description=_text(),
)
Variant = _model("Variant", product=_parent(Product, "variants"), sku=_text(unique=True), price=_number())
Stock = _model("Stock", variant=_parent(Variant, "stocks"), warehouse=_number(), quantity=_number())
Review = _model(
    "Review",
    product=_parent(Product, "reviews"),
    created=_moment(),
    stars=_number(),
    address=models.GenericIPAddressField(),
)


def _variants(*conditions: Any, **lookups: Any) -> Any:
    return Variant.objects.filter(*conditions, product=OuterRef("pk"), **lookups)


def _reviews(**lookups: Any) -> Any:
    return Review.objects.filter(product=OuterRef("pk"), **lookups)


def _stocked(**lookups: Any) -> Any:
    return Exists(Stock.objects.filter(variant=OuterRef("pk"), **lookups))


def _in_warehouse(number: int) -> Any:
    return Stock.objects.filter(warehouse=number)


def _page(query: Any, *order: Any) -> list[Any]:
    return list(query.order_by(*order, "pk")[:PAGE])


FILTERS: dict[str, Callable[[int], Any]] = {
    "": lambda n: Q(brand=n),
    "no filter": lambda _: Q(),
    "a common value": lambda _: Q(published=True),
    "a list of keys": lambda n: Q(pk__in=range(n, n + 30, 3)),
    "a unique text": lambda n: Q(slug=slug(n)),
    "iexact": lambda n: Q(name__iexact=f"name {n}"),
    "startswith": lambda n: Q(slug__startswith=slug(n)[:-1]),
    "a range of times": lambda n: Q(created__range=(hour(n), hour(n + 9))),
    "a partial index": lambda _: Q(state="draft"),
    "before a time": lambda n: Q(created__lt=hour(n % 20)),
    "a child before a time": lambda n: Q(reviews__created__lt=hour(n % 20), reviews__pk__lt=n),
    "a keyset": lambda n: Q(created__lt=hour(n % 20)) | Q(created=hour(n % 20), pk__lt=n),
    "an array contains": lambda n: Q(tags__contains=[f"tag-{n}"]),
    "an array overlaps": lambda n: Q(tags__overlap=[f"tag-{n}", "none"]),
    "JSON contains": lambda n: Q(attrs__contains={"color": n}),
    "JSON has a key": lambda n: Q(attrs__has_key=f"key-{n}"),
    "a range contains": lambda n: Q(sale__contains=hour(n)),
    "a range overlaps": lambda n: Q(sale__overlap=(hour(n), hour(n + 2))),
    "a network": lambda n: Q(pk__in=Review.objects.filter(address__in_network=network(n)).values("product")),
    "a parent's name": lambda n: Q(brand__name=f"brand-{n}"),
    "a grandparent's name": lambda n: Q(brand__parent__name=f"brand-{n // 3}"),
    "a child's column": lambda n: Q(variants__sku=f"sku-{n}"),
    "a grandchild's column": lambda n: Q(variants__stocks__warehouse=n),
    "IN": lambda n: Q(brand__in=Brand.objects.filter(parent=n // 3)),
    "IN with a slice": lambda _: Q(pk__in=Variant.objects.order_by("price", "pk").values("product")[:5]),
    "IN in IN": lambda n: Q(pk__in=Variant.objects.filter(pk__in=_in_warehouse(n).values("variant")).values("product")),
    "IN of a union": lambda n: Q(
        pk__in=Variant.objects.filter(pk=n).values("product").union(_in_warehouse(n).values("pk"))
    ),
    "EXISTS": lambda n: Q(Exists(_variants(sku=f"sku-{n}"))),
    "EXISTS with a join": lambda n: Q(Exists(_variants(stocks__warehouse=n))),
    "EXISTS in EXISTS": lambda n: Q(Exists(_variants(_stocked(warehouse=n)))),
    "IN in EXISTS": lambda n: Q(Exists(_variants(pk__in=_in_warehouse(n).values("variant")))),
    "NOT EXISTS in EXISTS": lambda n: Q(Exists(_variants(~_stocked(quantity=0), sku__in=[f"sku-{n}", "sku-1"]))),
    "EXISTS under OR, without an index": lambda n: Q(
        Q(rating=3) | Exists(Product.objects.filter(name=OuterRef("slug"))), pk__lt=n
    ),
    "a scalar subquery": lambda n: Q(brand=Subquery(Product.objects.filter(slug=slug(n)).values("brand")[:1])),
    "Coalesce": lambda n: Q(brand=Coalesce(Value(n), F("brand"), output_field=_number())),
    "Case": lambda n: Q(Case(When(Exact(Value(n), 0), then=Value(True)), default=Q(brand=n), output_field=_truth())),
    "a condition = true": lambda n: Q(Exact(models.ExpressionWrapper(Q(brand=n), _truth()), True)),
}
ADDITIONS: dict[str, Callable[[Any, int], Any]] = {
    "": lambda q, _: Product.objects.filter(q),
    "AND a common value": lambda q, _: Product.objects.filter(q, published=True, rating__isnull=False),
    "AND EXISTS": lambda q, _: Product.objects.filter(q, Exists(_variants(_stocked(quantity__gt=0)))),
    "AND NOT EXISTS": lambda q, _: Product.objects.filter(q, ~Exists(_reviews(stars=1))),
    "exclude by a child": lambda q, _: Product.objects.filter(q).exclude(variants__price__lt=100),
    "without children": lambda q, _: Product.objects.filter(q, reviews__isnull=True),
    "OR a key": lambda q, n: Product.objects.filter(q | Q(slug=slug(n + 100))),
    "AND (OR EXISTS)": lambda q, n: Product.objects.filter(q, Q(rating=3) | Exists(_reviews(stars=n % 5 + 1))),
}
QUERIES: dict[str, Callable[[Any, int], object]] = {
    "": lambda q, _: _page(q),
    "count": lambda q, _: q.count(),
    "exists": lambda q, _: q.exists(),
    "latest": lambda q, _: q.latest("created"),
    "a page by a unique text": lambda q, _: list(q.order_by("slug")[PAGE : 2 * PAGE]),
    "a page by time": lambda q, _: _page(q, "-created"),
    "a page by the parent": lambda q, _: _page(q, "brand__name"),
    "select_related": lambda q, _: _page(q.select_related("brand__parent")),
    "distinct": lambda q, _: _page(q.distinct()),
    "distinct on": lambda q, _: _page(q.distinct("brand_id"), "brand_id"),
    "aggregate": lambda q, _: q.aggregate(Min("created"), Max("created")),
    "annotate Count": lambda q, _: _page(q.annotate(n=Count("reviews"))),
    "a page by Min": lambda q, _: _page(q.annotate(low=Min("variants__price")), "low"),
    "annotate and filter": lambda q, _: q.annotate(n=Sum("variants__stocks__quantity")).filter(n__gt=1).count(),
    "values and annotate": lambda q, _: list(q.values("brand").annotate(n=Count("pk")).order_by("brand")[:PAGE]),
    "ArrayAgg": lambda q, _: _page(q.annotate(skus=ArrayAgg("variants__sku", order_by="variants__sku"))),
    "annotate Subquery": lambda q, _: _page(q.annotate(last=_reviews().order_by("-created").values("stars")[:1])),
    "annotate Exists": lambda q, _: _page(q.annotate(liked=Exists(_reviews(stars=5)))),
    "ArraySubquery": lambda q, _: _page(q.annotate(skus=ArraySubquery(_variants().order_by("pk").values("sku")))),
    "a window": lambda q, _: _page(q.annotate(before=Window(Lag("name"), order_by="pk"))),
    "a filter on a window": lambda q, _: _page(
        q.annotate(n=Window(RowNumber(), partition_by="brand", order_by="-created")).filter(n__lte=2)
    ),
    "union": lambda q, n: list(q.values("id").union(Brand.objects.filter(parent=n).values("id")).order_by("id")[:PAGE]),
    "children of a page": lambda q, _: _page(Variant.objects.filter(product__in=q.order_by("pk")[:PAGE])),
    "select_for_update": transaction.atomic(lambda q, _: _page(q.select_for_update(of=["self"], skip_locked=True))),
}
CHANGES: dict[str, Callable[[Any, int], object]] = {
    "update": lambda q, _: q.update(rating=F("rating") + 1),
    "update by a subquery": lambda q, _: q.update(rating=_reviews().order_by("-created").values("stars")[:1]),
    "update of children": lambda q, _: Variant.objects.filter(product__in=q).update(price=F("price") + 1),
    "delete of children": lambda q, _: Review.objects.filter(product__in=q).delete(),
    "delete of grandchildren": lambda q, _: Stock.objects.filter(variant__product__in=q).delete(),
}


def _catch(_execute: Any, text: str, values: Any, _many: bool, _context: Any) -> None:
    raise CaughtError(text, values, connection.connection)


def feed(postgres_dsn: str) -> Builder:
    """Django asks that server for its version, and sends it no query."""
    options = conninfo_to_dict(postgres_dsn)
    connection.settings_dict.update(NAME=options.pop("dbname"), OPTIONS=options)
    connection.ensure_connection()
    connection.execute_wrappers.append(_catch)
    return Builder(FILTERS, ADDITIONS, QUERIES, CHANGES, broad=("no filter", "a common value"))
