"""Checks the history that a workload's clients recorded for consistency violations. Pure functions.

`linearizable` searches for a valid order of the reads and writes of one register. `list_anomalies` checks that
transactions which read lists and append to them are strictly serializable. `sequence_anomalies` checks the values of a
sequence. An operation whose client got no response (`unknown`) may have taken effect at any time after it began, or
never.

Source: Wing and Gong, Testing and verifying concurrent objects (1993); Lowe's memoisation of it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

FOREVER = float("inf")


@dataclass(slots=True)
class Operation:
    """One operation on one key. `began` and `ended` are positions in the global order of events."""

    kind: str
    """"read" or "write"."""
    key: int
    value: Any
    began: float
    ended: float = FOREVER
    outcome: str = "unknown"
    """"ok", "refused" or "unknown"."""


def linearizable(operations: Sequence[Operation], initial: Any = None) -> bool:
    """Whether the operations on one register have a total order that is consistent with real time and their values."""
    counted = [o for o in operations if o.outcome == "ok" or (o.kind == "write" and o.outcome == "unknown")]
    counted.sort(key=lambda o: o.began)
    ends = [o.ended if o.outcome == "ok" else FOREVER for o in counted]
    required = sum(1 << i for i, o in enumerate(counted) if o.outcome == "ok")
    seen: set[tuple[int, Any]] = set()
    stack: list[tuple[int, Any]] = [(0, initial)]
    while stack:
        done, value = stack.pop()
        if done & required == required:
            return True
        if (done, value) in seen:
            continue
        seen.add((done, value))
        horizon = min(end for i, end in enumerate(ends) if not done >> i & 1)
        for i, operation in enumerate(counted):
            if done >> i & 1:
                continue
            if operation.began > horizon:
                break
            if operation.kind == "write":
                stack.append((done | 1 << i, operation.value))
            elif operation.value == value:
                stack.append((done | 1 << i, value))
    return False


@dataclass(slots=True)
class Element:
    """One step of a list-append transaction. `values` holds the value appended or the values read."""

    kind: str
    """"append" or "read"."""
    key: int
    values: list[int]


@dataclass(slots=True)
class Transaction:
    """A list-append transaction. `began` and `ended` have the same meaning as in `Operation`."""

    began: float
    ended: float = FOREVER
    outcome: str = "unknown"
    elements: list[Element] = field(default_factory=list)


def list_anomalies(transactions: Sequence[Transaction], final: Mapping[int, Sequence[int]]) -> list[str]:
    """Return the anomalies in a history of transactions that read lists and append to them.

    `final` gives the order of the appends. This detects appends that are lost, duplicated or present despite an abort,
    partially applied transactions, reads that are not a prefix of the final list, and cycles in the dependency graph,
    including real-time dependencies.

    Source: Kingsbury and Alvaro, Elle (2020), section 4; Adya's G0, G1 and G2.
    """
    wrong = [
        f"list {key} has an element twice: {list(values)}"
        for key, values in final.items()
        if len(set(values)) != len(values)
    ]
    there = {(key, value) for key, values in final.items() for value in values}
    committed = []
    for transaction in transactions:
        appends = [(e.key, e.values[0]) for e in transaction.elements if e.kind == "append"]
        found = [append in there for append in appends]
        if transaction.outcome == "ok" and not all(found):
            wrong.append(f"{transaction} was acknowledged, and an append of it is lost")
        elif transaction.outcome == "refused" and any(found):
            wrong.append(f"{transaction} was refused, and an append of it is there")
        elif any(found) and not all(found):
            wrong.append(f"{transaction} is there by halves")
        if transaction.outcome == "ok" or any(found):
            committed.append(transaction)
    for transaction in committed:
        if transaction.outcome == "ok":
            wrong += _read_anomalies(transaction, final)
    return wrong or _cycles(committed, final)


def _read_anomalies(transaction: Transaction, final: Mapping[int, Sequence[int]]) -> list[str]:
    anomalies = []
    own_appends: dict[int, list[int]] = {}
    for element in transaction.elements:
        mine = own_appends.setdefault(element.key, [])
        if element.kind == "append":
            mine += element.values
        elif element.values != list(final[element.key][: len(element.values)]):
            anomalies.append(f"list {element.key} was read as {element.values}, which is no prefix")
        elif element.values[len(element.values) - len(mine) :] != mine:
            anomalies.append(f"list {element.key} was read without the reader's own appends")
    return anomalies


def _cycles(committed: Sequence[Transaction], final: Mapping[int, Sequence[int]]) -> list[str]:
    """Report the transactions on dependency cycles, if there are any."""
    writer = {
        (e.key, e.values[0]): number
        for number, transaction in enumerate(committed)
        for e in transaction.elements
        if e.kind == "append"
    }
    successors: dict[int, set[int]] = {number: set() for number in range(len(committed))}

    def follows(earlier: int, later: int) -> None:
        if earlier != later:
            successors[earlier].add(later)

    for key, values in final.items():
        for one, next_one in pairwise(values):
            follows(writer[key, one], writer[key, next_one])
    for number, transaction in enumerate(committed):
        if transaction.outcome != "ok":
            continue  # its reads were never returned to the client
        for element in transaction.elements:
            if element.kind == "read":
                seen, values = len(element.values), final[element.key]
                if seen:
                    follows(writer[element.key, values[seen - 1]], number)
                if seen < len(values):
                    follows(number, writer[element.key, values[seen]])
    _add_realtime_edges(committed, successors)
    on_cycles = _on_cycles(successors)
    names = [str(committed[number]) for number in on_cycles if number < len(committed)]
    return [f"these transactions have no order: {'; '.join(names)}"] if names else []


def _add_realtime_edges(committed: Sequence[Transaction], successors: dict[int, set[int]]) -> None:
    """Add real-time edges, so that a transaction precedes all that began after it ended.

    Points in time become extra graph nodes, which keeps the number of edges small.
    """
    events: list[tuple[float, int, bool]] = []
    for number, transaction in enumerate(committed):
        events.append((transaction.began, number, True))
        if transaction.outcome == "ok":
            events.append((transaction.ended, number, False))
    last_time_node: int | None = None
    for _, number, begins in sorted(events):
        if begins:
            if last_time_node is not None:
                successors[last_time_node].add(number)
            continue
        time_node = len(successors)
        successors[time_node] = set()
        successors[number].add(time_node)
        if last_time_node is not None:
            successors[last_time_node].add(time_node)
        last_time_node = time_node


def _on_cycles(successors: Mapping[int, set[int]]) -> list[int]:
    """The nodes left after repeatedly removing those without predecessors, and then those without successors."""
    remaining = dict(successors)
    for graph in (dict(successors), _reversed(successors)):
        degree = dict.fromkeys(graph, 0)
        for targets in graph.values():
            for target in targets:
                degree[target] += 1
        free = [number for number, count in degree.items() if not count]
        while free:
            number = free.pop()
            remaining.pop(number, None)
            for target in graph[number]:
                degree[target] -= 1
                if not degree[target]:
                    free.append(target)
    return sorted(remaining)


def _reversed(successors: Mapping[int, set[int]]) -> dict[int, set[int]]:
    graph: dict[int, set[int]] = {number: set() for number in successors}
    for number, targets in successors.items():
        for target in targets:
            graph[target].add(number)
    return graph


def sequence_anomalies(
    draws: Sequence[Operation], resets: Sequence[Operation], caches: Sequence[Operation]
) -> list[str]:
    """Return the anomalies in the history of an ascending sequence.

    The `key` of a reset is the *era* that it begins, a range of values that no other reset uses. That of a draw is the
    era of its value. `caches` are the changes of CACHE, in the order in which they take effect, if they do.

    No value may come twice, or belong to an era that an acknowledged reset has ended. While CACHE is 1, a value must
    exceed those of its era that were drawn before.
    """
    times = Counter(draw.value for draw in draws)
    anomalies = [f"the value {value} came twice" for value, count in times.items() if count > 1]
    begun = {reset.key: reset for reset in resets if reset.outcome != "refused"}
    eras: dict[int, list[Operation]] = {}
    for draw in draws:
        if draw.key in begun and begun[draw.key].began < draw.ended:
            eras.setdefault(draw.key, []).append(draw)
        else:
            anomalies.append(f"the value {draw.value} follows a reset that has not taken effect")
    for era, drawn in eras.items():
        # A reset without a response may take effect late, but has done so once a value of its era was drawn.
        in_effect = min(begun[era].ended if begun[era].outcome == "ok" else FOREVER, *(one.ended for one in drawn))
        over = min((one.ended for one in resets if one.outcome == "ok" and one.began > in_effect), default=FOREVER)
        anomalies += [f"the value {one.value} was drawn after a later reset" for one in drawn if one.began > over]
        late = [one for one in _overtaken(drawn) if _is_uncached(one, caches)]
        anomalies += [f"the value {one.value} is out of order, with CACHE 1" for one in late]
    return anomalies


def _overtaken(draws: Sequence[Operation]) -> list[Operation]:
    """The draws that began after a greater value was returned."""
    found, first_end = [], FOREVER
    for draw in sorted(draws, key=lambda one: one.value, reverse=True):
        if first_end < draw.began:
            found.append(draw)
        first_end = min(first_end, draw.ended)
    return found


def _is_uncached(draw: Operation, caches: Sequence[Operation]) -> bool:
    """Whether CACHE was certainly 1 from the beginning of a draw to its end."""
    for change in reversed(caches):
        if change.outcome != "refused" and change.began < draw.ended:
            if change.value != 1:
                return False
            if change.outcome == "ok" and change.ended < draw.began:
                return True
    return False
