"""Builds the request that sends a change or a query to a leader in another process."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from shardforge.sql.functions.context import EvalContext
from shardforge.sql.session.fastpath.routing import messages
from shardforge.sql.session.fastpath.routing.messages import PlanText, RunPlan
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.plan_cache.route import Backoff
from shardforge.sql.session.state import SessionState

TEXT_MAX: Final = 1 << 14


def request_for(
    session: SessionState, prepared: Prepared, backoff: Backoff, params: Sequence[Any], times: EvalContext
) -> bytes | None:
    """Return an encoded `RunPlan`, or None if the statement cannot be routed.

    Only a top-level statement with a shared plan can be replanned from its text.
    """
    is_routable = prepared.part == "" and not prepared.is_pruned and len(prepared.text) <= TEXT_MAX
    signature = prepared.route().signature() if is_routable else None
    values = None if signature is None else signature.encode(params)
    if signature is None or values is None:
        return None
    catalog, settings = session.instance.catalog, session.settings
    text: PlanText | None = None
    if not backoff.is_known:
        lifts = prepared.constants is not None or prepared.gathered is not None
        outcomes = () if prepared.executable is None else prepared.executable.plan.known.outcomes
        bindings = settings.binding_values()
        text = PlanText(session.database, bindings, prepared.text, prepared.declared_types, lifts, outcomes)
    formats = (settings.extra_float_digits, settings.bytea_output, settings.client_encoding)
    return messages.encode(
        RunPlan(
            catalog.defined,
            catalog.position,
            signature.number,
            values,
            times.transaction_us,
            times.statement_us,
            formats,
            text,
        )
    )
