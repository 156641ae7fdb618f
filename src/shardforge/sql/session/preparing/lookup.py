"""Computes a statement's plan cache keys, and looks up its plan. Plans are stored under the same keys.

`find` tries the following, in order:

1. A short command, such as BEGIN or SET, by its text.
2. A plan for the statement's exact text.
3. A plan for its *template*, which is the text with its literals removed (*lifted*) to become parameters.
4. A copy of a plan that was built for another *tenant*, a role or schema whose tables have the same definitions.

A plan's key includes a `scope`: the database, search path and settings under which its names were resolved.
"""

from __future__ import annotations

import re
from functools import partial
from typing import Final

from shardforge.scheduler.yielding import takes_long
from shardforge.sql.parse.constants import LITERALS_MAX, Value, lift, trimmed
from shardforge.sql.parse.list_lengths import Lifted, gathered, gathered_parameters, padded
from shardforge.sql.parse.literal_rows import marked, may_be_long_dml
from shardforge.sql.parse.repetitions import with_padded_runs
from shardforge.sql.parse.statements import LONG_TEXT, Statement
from shardforge.sql.session.plan_cache.cache import COMMAND_TEXT_MAX, SHARED_TEXT_MAX
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.preparing import named_commands, tenant_plans, values_plans
from shardforge.sql.session.settings.names import NameScope
from shardforge.sql.session.state import SessionState

_CURSOR_NAME: Final = re.compile(r'\Adeclare\s+(?:"[^"]*"|\w+)(?=\s)', re.IGNORECASE | re.ASCII)
"""Matches the cursor name in DECLARE. It is left out of keys, because drivers give each cursor a new name."""
_COMMANDS: Final = frozenset({"transactionstmt", "variablesetstmt", "discardstmt", "unlistenstmt", "closeportalstmt"})
"""The command kinds that are cached. Drivers and pools send them often, and they need no binding."""


class Request:
    """A statement to look up in the plan cache."""

    def __init__(self, text: str, types: tuple[int, ...], part: str = "", *, lifts: bool = True) -> None:
        self.text = text
        self.types = types
        """The parameter types that the client declared."""
        self.part = part
        """The part of the text to plan, such as the query of DECLARE. Empty for the whole statement."""
        self.lifts = lifts and not types
        """Whether the statement's literals may become parameters."""
        self.gathers = lifts and not part
        """Whether the statement's lists, such as `IN (1, 2, 3)`, may become array parameters.

        That requires parsing a shortened text, which is impossible when only a `part` of the text is planned.
        """
        self._is_lifted = False
        self._found: tuple[str, tuple[Value, ...]] | None = None

    def _key_text(self) -> str:
        """Return the text as it appears in keys: trimmed, and for a part, without the cursor name."""
        text = trimmed(self.text)
        return _CURSOR_NAME.sub("DECLARE", text) if self.part else text

    def text_key(self, scope: object) -> tuple[object, ...]:
        """Return the key for a plan that contains the statement's own literals."""
        return self._key_text(), self.types, self.part, scope

    def lifted(self, session: SessionState, scope: object) -> Lifted | None:
        """Return the statement's template and values, or None if it cannot share a plan across values."""
        text = self._key_text()
        if self.gathers and "$1" in text:
            listed = gathered_parameters(text, self.types)
            if listed is not None:
                return None if self._is_unshareable(session, listed, scope) else listed
        found = self._literals(text) if self.lifts else None
        if found is None:
            return None
        lifted = gathered(found[0], found[1]) if self.gathers else Lifted(found[0], found[1])
        if lifted.lists and self._is_unshareable(session, lifted, scope):
            return self.with_padded_lists()
        return lifted

    def with_padded_lists(self) -> Lifted | None:
        """Return the template and values for a plan whose lists cannot become arrays.

        Each list element remains a separate literal, and the lists are padded so that similar lengths share a template.
        """
        found = self._literals(self._key_text())
        if found is None or len(found[1]) > LITERALS_MAX:
            return None
        template, values = padded(found[0], found[1])
        return Lifted(template, values)

    def _literals(self, text: str) -> tuple[str, tuple[Value, ...]] | None:
        """Return the template and values, with all list elements. Cached, because a miss needs them three times."""
        if not self._is_lifted:
            found = lift(text)
            self._found = with_padded_runs(found[0], found[1]) if found is not None and self.gathers else found
            self._is_lifted = True
        return self._found

    def _is_unshareable(self, session: SessionState, lifted: Lifted, scope: object) -> bool:
        """Whether an earlier statement has shown that this template cannot have a shared plan."""
        form = session.instance.plans.forms.get(self.template_key(lifted, scope))
        return form is not None and form.kept is None and session.holds(form.dependencies)

    def template_key(self, lifted: Lifted, scope: object) -> tuple[object, ...]:
        """Return the key under which the template's `TemplatePlans` is stored."""
        return lifted.template, tuple([position for position, _ in lifted.lists]), lifted.types, self.part, scope


def find(session: SessionState, request: Request) -> Prepared | None:
    """Return the statement with a cached plan, or None if no cached plan is valid in the session's catalog."""
    found = _find(session, request) if len(request.text) <= SHARED_TEXT_MAX else None
    if found is not None:
        session.instance.telemetry.plan_cache_hits_total += 1
    return found


def _find(session: SessionState, request: Request) -> Prepared | None:
    if len(request.text) <= COMMAND_TEXT_MAX:
        command = _find_command(session, request)
        if command is not None:
            return command
    names = session.names()
    found = None if names.shared is None else _find_in(session, request, names.shared.scope)
    return found or _find_in(session, request, names.scope) or _find_copy(session, request, names.shared or names)


def _find_copy(session: SessionState, request: Request, names: NameScope) -> Prepared | None:
    """Return the statement with a copy of another tenant's plan."""
    text = request.text
    if len(text) > tenant_plans.TEXT_MAX or not session.instance.plans.models.has_other_tenants(names.scope):
        return None
    lifted = request.lifted(session, names.scope)
    while lifted is not None:
        plan = tenant_plans.find_for_template(session, partial(request.template_key, lifted), lifted)
        if plan is not None:
            return plan.with_values(text, request.types, lifted, session.settings)
        # Only the model's tenant has recorded whether these lists can become arrays, so also try them as separate
        # literals.
        lifted = request.with_padded_lists() if lifted.lists and lifted.types is None else None
    known = tenant_plans.find_for_text(session, request.text_key)
    return None if known is None else known.for_statement(Statement(known.node, text), None)


def _find_command(session: SessionState, request: Request) -> Prepared | None:
    command = session.instance.plans.commands.get((request.text, request.types, session.database))
    if command is None and not request.types:
        command = named_commands.find(session, request.text)
        if command is not None:
            cache_command(session, request, command)  # some drivers reuse savepoint or cursor names
    return command


def cache_command(session: SessionState, request: Request, prepared: Prepared) -> None:
    """Cache a short command under its text, unless its meaning depends on the session."""
    if prepared.kind in _COMMANDS:
        session.instance.plans.commands.put((request.text, request.types, session.database), prepared)


def _find_in(session: SessionState, request: Request, scope: object) -> Prepared | None:
    cache, text = session.instance.plans, request.text
    known = cache.plans.get(request.text_key(scope))
    if known is not None and session.is_fresh(known):
        # The cached text may have different comments. Those often identify the application's request, so give
        # monitoring this statement's own text.
        return known if known.text in text else known.for_statement(Statement(known.node, text), None)
    if request.lifts and len(text) > LONG_TEXT:
        takes_long()  # move to a task now, or the long text would be scanned twice
    if request.lifts and may_be_long_dml(text):
        short = marked(text)
        if short is not None and short.has_values:
            return values_plans.find(session, text, short, scope)
    lifted = request.lifted(session, scope)
    if lifted is None:
        return None
    form = cache.forms.get(request.template_key(lifted, scope))
    plan = None if form is None else form.plan_for(lifted)
    if plan is None or not session.is_fresh(plan.prepared):
        return None
    return plan.with_values(text, request.types, lifted, session.settings)
