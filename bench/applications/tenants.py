"""django-tenants with a schema for each customer, on three nodes of 2 GB each.

It makes the tenants as the library does, by running all migrations in each new schema. It compares the nodes' processor
time for a request among ten tenants and among all. Then it migrates all tenants beside requests, and prints the nodes'
memory after each quarter of them. The exit status is 1 if a request fails or costs too much, or if memory keeps rising.
"""

from __future__ import annotations

import http.client
import json
import os
import random
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from bench.applications.base import REQUEST_SECONDS_MAX, call, installed
from bench.options import parse
from bench.servers import Servers, await_holds, cpu_seconds, free_port, started_nodes

PINS = ("django-tenants==4.0.1", "django==5.2.20", "psycopg[binary]==3.3.11", "gunicorn==23.0.0")
FEW = 10
BATCH = 50
"""So many tenants are made by one command."""
COST_MAX = 1.5
GROWTH_MAX = 1.1
"""The memory after the last quarter of the migration, as a multiple of that after the third."""
PAUSE_SECONDS = 0.05

SETTINGS = """
SECRET_KEY, ALLOWED_HOSTS, ROOT_URLCONF, USE_TZ = "bench", ["*"], "shop.views", True
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
SHARED_APPS = ["django_tenants", "customers"]
TENANT_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "django.contrib.sessions", "shop"]
INSTALLED_APPS = SHARED_APPS + TENANT_APPS
TENANT_MODEL, TENANT_DOMAIN_MODEL = "customers.Customer", "customers.Domain"
MIDDLEWARE = ["django_tenants.middleware.main.TenantMainMiddleware"]
DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
DATABASES = {{"default": dict(
    ENGINE="django_tenants.postgresql_backend", NAME="shardforge", USER="shardforge", HOST="127.0.0.1", PORT={port},
    CONN_MAX_AGE=None,
)}}
"""
CUSTOMERS = """
from django_tenants.models import DomainMixin, TenantMixin
class Customer(TenantMixin): pass
class Domain(DomainMixin): pass
"""
SHOP = """
from django.db import models
class Product(models.Model):
    code = models.CharField(max_length=20, unique=True)
    stock = models.IntegerField(default=0)
class Order(models.Model):
    buyer = models.ForeignKey("auth.User", models.CASCADE)
    created = models.DateTimeField(auto_now_add=True, db_index=True)
class Line(models.Model):
    order = models.ForeignKey(Order, models.CASCADE)
    product = models.ForeignKey(Product, models.PROTECT)
"""
NEXT_RELEASE = """    note = models.CharField(max_length=50, null=True, db_index=True)
class Refund(models.Model):
    line = models.ForeignKey(Line, models.CASCADE)
"""
VIEWS = """
from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import F
from django.http import JsonResponse
from django.urls import path
from shop.models import Line, Order, Product
def buy(request):
    with transaction.atomic():
        buyer, _ = User.objects.get_or_create(username=request.tenant.schema_name)
        product, _ = Product.objects.get_or_create(code="tea")
        Line.objects.create(order=Order.objects.create(buyer=buyer), product=product)
        Product.objects.filter(pk=product.pk).update(stock=F("stock") - 1)
    last = Line.objects.select_related("order__buyer", "product").order_by("-id")[:5]
    return JsonResponse(dict(
        buyers=sorted({line.order.buyer.username for line in last}), stock=last[0].product.stock,
        orders=Order.objects.filter(buyer=buyer).count(),
    ))
urlpatterns = [path("", buy)]
"""
CREATION = """
from customers.models import Customer, Domain
for number in range({first}, {end}):
    customer = Customer(schema_name=f"t{{number}}")
    customer.save(verbosity=0)
    Domain.objects.create(tenant=customer, domain=f"t{{number}}.test")
"""


class Site:
    """The application in a folder, and a client that checks each answer."""

    def __init__(self, home: Path, database_port: int) -> None:
        self._home, self._port, self._programs = home, free_port(), installed(PINS)
        self._environment = {"PATH": os.defpath, "PYTHONPATH": str(home), "DJANGO_SETTINGS_MODULE": "settings"}
        self._orders: dict[int, int] = {}
        self._random = random.Random(1)
        (home / "settings.py").write_text(SETTINGS.format(port=database_port), encoding="utf-8")
        for name, text in (("customers/models", CUSTOMERS), ("shop/models", SHOP), ("shop/views", VIEWS)):
            path = home / f"{name}.py"
            path.parent.mkdir(exist_ok=True)
            path.write_text(text, encoding="utf-8")
            path.with_name("__init__.py").touch()
        self._manage("makemigrations", "customers", "shop")
        self._manage("migrate_schemas", "--shared")

    def _manage(self, *words: str) -> None:
        call(self._programs / "django-admin", *words, env=self._environment)

    @contextmanager
    def _running(self, program: str, *words: str, output: int | None = None) -> Iterator[subprocess.Popen[str]]:
        command = [str(self._programs / program), *words]
        with subprocess.Popen(command, env=self._environment, stdout=output, text=True) as process:
            try:
                yield process
            finally:
                process.terminate()

    @contextmanager
    def serving(self) -> Iterator[None]:
        """Run the web server. It keeps the models that it has found at its start."""
        words = ("--bind", f"127.0.0.1:{self._port}", "--log-level", "warning", "--timeout", str(REQUEST_SECONDS_MAX))
        with self._running("gunicorn", *words, "django.core.wsgi:get_wsgi_application()"):
            await_holds("the web server", self._answers)
            yield

    def _answers(self) -> bool:
        try:
            self._get("nobody.test")
        except ConnectionError:
            return False
        return True

    def _get(self, host: str) -> bytes:
        with closing(http.client.HTTPConnection("127.0.0.1", self._port, timeout=REQUEST_SECONDS_MAX)) as connection:
            connection.request("GET", "/", headers={"Host": host})
            return connection.getresponse().read()

    def add_tenants(self, first: int, end: int) -> None:
        """Make these tenants, and send each its first request."""
        for start in range(first, end, BATCH):
            self._manage("shell", "-c", CREATION.format(first=start, end=min(start + BATCH, end)))
        for tenant in range(first, end):
            self.buy(tenant)

    def buy(self, tenant: int | None = None) -> None:
        """Send a request of a tenant, or of any. Its answer must have that tenant's rows, and no others."""
        tenant = self._random.randrange(len(self._orders)) if tenant is None else tenant
        orders = self._orders[tenant] = self._orders.get(tenant, 0) + 1
        answer = self._get(f"t{tenant}.test")
        if answer != json.dumps({"buyers": [f"t{tenant}"], "stock": -orders, "orders": orders}).encode():
            raise RuntimeError(f"order {orders} of tenant {tenant} got {answer[:300]!r}")

    def migrate(self) -> Iterator[int]:
        """Change the models, and migrate all tenants. Yields the number of those that are done."""
        (self._home / "shop/models.py").write_text(SHOP + NEXT_RELEASE, encoding="utf-8")
        self._manage("makemigrations", "shop")
        with self._running("django-admin", "migrate_schemas", "--tenant", output=subprocess.PIPE) as process:
            assert process.stdout is not None, "piped"
            yield from (done for done, _ in enumerate((line for line in process.stdout if "Applying" in line), 1))
            if process.wait():
                raise RuntimeError("the migration has failed")


def request_ms(cluster: Servers, site: Site, requests: int) -> float:
    """The nodes' processor time for one request. As many requests come before, which are not counted."""
    for _ in range(requests):
        site.buy()
    before = cpu_seconds(cluster)
    for _ in range(requests):
        site.buy()
    return (cpu_seconds(cluster) - before) / requests * 1000


def buy_until(site: Site, over: threading.Event) -> list[float]:
    """Send requests, and return the seconds of each."""
    seconds = []
    while not over.wait(PAUSE_SECONDS):
        begun = time.monotonic()
        site.buy()
        seconds.append(time.monotonic() - begun)
    return seconds


def migrate_beside_requests(cluster: Servers, site: Site, tenants: int) -> list[float]:
    """Return the memory of the largest node after each quarter of the tenants."""
    over, memory, before = threading.Event(), list[float](), cpu_seconds(cluster)
    with ThreadPoolExecutor(1) as pool:
        requests = pool.submit(buy_until, site, over)
        try:
            for done in site.migrate():
                if done * 4 >= tenants * (len(memory) + 1):
                    memory.append(max(member.anonymous_mb() for member in cluster))
                    spent = cpu_seconds(cluster) - before
                    print(f"{done} tenants migrated in {spent:.1f} s; the largest node has {memory[-1]:.0f} MB")
        finally:
            over.set()
    print(f"{len(requests.result())} requests beside it, the longest of {max(requests.result(), default=0):.2f} s")
    return memory


def main() -> int:
    options = parse(__doc__, tenants=1000, requests=(600, "for each figure"))
    if options.tenants <= FEW or options.requests < 1:
        options.error(f"it takes more than {FEW} tenants, and at least one request")
    with ExitStack() as stack:
        cluster = stack.enter_context(started_nodes(3, settings={"SHARDFORGE_CLUSTER_MEMORY": "2GB"})).running
        site = Site(Path(stack.enter_context(tempfile.TemporaryDirectory())), cluster[-1].port)
        stack.enter_context(site.serving())
        costs = []
        for first, end in ((0, FEW), (FEW, options.tenants)):
            before = cpu_seconds(cluster)
            site.add_tenants(first, end)
            making = (cpu_seconds(cluster) - before) / (end - first)
            costs.append(request_ms(cluster, site, options.requests))
            print(f"{end} tenants: {making:.2f} s to make one, {costs[-1]:.1f} ms for a request", flush=True)
        *_, third, last = migrate_beside_requests(cluster, site, options.tenants)
    return int(costs[1] > COST_MAX * costs[0] or last > GROWTH_MAX * third)
