"""The loads of the curve, by name."""

from __future__ import annotations

from typing import Final, NamedTuple

from bench.cores.curve.loads.accounts import Transfer, Update
from bench.cores.curve.loads.base import Load
from bench.cores.curve.loads.orders import Order, OrmOrder
from bench.cores.curve.loads.shops import Sale
from bench.cores.curve.loads.tpcc import Tpcc


class Variant(NamedTuple):
    """A load, and what its user does to make it scale."""

    load: type[Load]
    is_declared: bool = False
    is_routed: bool = False
    """Whether each client uses only the tenants that its own process leads, as with a pool that routes by tenant."""


_PLAIN: Final = {"update": Update, "transfer": Transfer, "tenant": Sale, "saas": Order, "orm": OrmOrder, "tpcc": Tpcc}

LOADS: Final = {
    name + "-declared" * is_declared + "-routed" * is_routed: Variant(load, is_declared, is_routed)
    for name, load in _PLAIN.items()
    for is_declared in ((False, True) if load.declarations else (False,))
    for is_routed in (False, True)
}
