"""The longest turn of every function and of every type's input and output, when one argument has 1 MB.

Each is called in this process, once for each argument and each kind of large value. A turn is the processor time
between two yields (`shardforge.scheduler.yielding`), and freeing the result counts. Turns of more than `--shown` ms
are printed, with the yield that ended them. A call that has had `--seconds` is given up, as a client would cancel it.
"""

from __future__ import annotations

import asyncio
import gc
import sys
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from time import thread_time
from typing import Any

from bench.options import Options, parse
from shardforge.config import Config
from shardforge.errors import DatabaseError
from shardforge.node import Node
from shardforge.scheduler import yielding
from shardforge.scheduler.slices import Scheduler
from shardforge.sql import pgdata
from shardforge.sql.functions import registry as functions
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.session.session import Session
from shardforge.sql.types import registry as types
from shardforge.storage.rows import valuecodec
from shardforge.telemetry.counters import COMPILED

Case = tuple[str, Callable[[], Callable[[], Any]]]
"""A name, and what prepares the call."""

STANDS_FOR = {
    "any": "text",
    "anyelement": "int4",
    "anycompatible": "int4",
    "anynonarray": "text",
    "anyarray": "_int4",
    "anycompatiblearray": "_int4",
    "anyrange": "int4range",
    "anymultirange": "int4multirange",
}
SHORT = {
    "bool": "t", "date": "2020-01-01", "timestamp": "2020-01-01", "timestamptz": "2020-01-01", "time": "1:00",
    "json": '{"a": 1}', "jsonb": '{"a": 1}', "jsonpath": "$.*", "hstore": "a=>1", "int4range": "[1,3)",
    "int4multirange": "{[1,3)}", "regconfig": "english", "text": "a", "bytea": "a", "tsquery": "a", "point": "(1,1)",
    "path": "[(1,1),(2,2)]", "polygon": "((1,1),(2,2),(0,3))", "_text": "{a}",
}  # fmt: skip
"""The text of a small value, where that is not 1 or {1}."""


def listed(first: str, item: str, separator: str, last: str) -> Callable[[int], str]:
    """What makes a text of about so many bytes of numbered items."""

    def text(size: int) -> str:
        count = size // len(item.format(size // 10) + separator)
        return first + separator.join(map(item.format, range(count))) + last

    return text


def one(first: str, letter: str, last: str) -> Callable[[int], str]:
    """What makes a text of one long token."""
    return lambda size: first + letter * (size // len(letter.encode())) + last


WORDS = {"words": one("", "größer als ", ""), "one word": one("", "a", "")}
DOCUMENTS = {
    "list": listed("[", '{{"id": {0}, "name": "row {0}"}}', ",", "]"),
    "object": listed("{", '"key number {0}": "value {0}"', ",", "}"),
    "string": one('{"a": "', "a", '"}'),
}
LARGE: dict[str, dict[str, Callable[[int], str]]] = {
    "text": WORDS,
    "bpchar": {"one word": WORDS["one word"], "blanks": one("a", " ", "")},
    "citext": {"words": WORDS["words"]},
    "bytea": {"bytes": one("\\x", "6162", "")},
    "bit": {"bits": one("", "01", "")},
    "varbit": {"bits": one("", "01", "")},
    "json": DOCUMENTS,
    "jsonb": DOCUMENTS,
    "xml": {"elements": listed("<a>", "<b>{0}</b>", "", "</a>")},
    "_int4": {"numbers": listed("{", "{0}", ",", "}")},
    "_text": {"texts": listed("{", '"the text {0}"', ",", "}")},
    "hstore": {"pairs": listed("", '"key number {0}"=>"value {0}"', ",", "")},
    "int4multirange": {"ranges": listed("{", "[{0}0,{0}1)", ",", "}")},
    "tsvector": {"words": listed("", "word{0}:1", " ", "")},
    "path": {"points": listed("[", "({0},{0}.5)", ",", "]")},
    "polygon": {"points": listed("(", "({0},{0}.5)", ",", ")")},
}
"""By type: the kinds of its large values."""
NONSENSE = {**WORDS, "digits": one("", "1", ""), "blanks": one("", " ", "1"), "in braces": one("{", "1", "}")}
"""What the input of every type is given."""


class GivenUpError(BaseException):
    """A call has had its time."""


class Stopwatch(Scheduler):
    """Finds the longest turn of a call."""

    def __init__(self, seconds: float) -> None:
        super().__init__(lambda: 0.0)
        self._began = thread_time()
        self._ends = self._began + seconds
        self.longest = 0.0
        self.where = ""
        self.freed_later: list[Any] = []

    def lap(self) -> None:
        """A turn is over."""
        now = thread_time()
        if now - self._began > self.longest:
            self.longest, self.where = now - self._began, _callers()
        self._began = now

    def due(self) -> bool:
        """See `yielding.due`."""
        return True

    def yield_point(self) -> None:
        """See `yielding.yield_point`."""
        self.lap()
        if self._began > self._ends:
            self._ends = float("inf")
            raise GivenUpError

    def on_thread[T](self, function: Callable[..., T], *args: Any) -> T:
        """See `yielding.on_thread`."""
        self.yield_point()
        yielding.use(None)
        try:
            return function(*args)
        finally:
            yielding.use(self)
            self._began = thread_time()

    def free_later(self, rows: list[Any], weight: int) -> None:
        """See `yielding.free_later`."""
        self.freed_later.append(rows)

    def free_tree_later(self, tree: Any) -> None:
        """See `yielding.free_tree_later`."""
        self.freed_later.append(tree)


def _callers() -> str:
    frame: Any = sys._getframe(2)
    places = []
    while frame is not None and len(places) < 4:
        if (name := Path(frame.f_code.co_filename).name) == "yields.py" and frame.f_code.co_name == "longest_turn":
            break
        if name not in ("yielding.py", "chunks.py", "yields.py"):
            places.append(f"{name}:{frame.f_lineno}")
        frame = frame.f_back
    return " < ".join(places) or "at its end"


def longest_turn(call: Callable[[], Any], seconds: float) -> tuple[float, str]:
    """Seconds, and where the turn ended."""
    watch = Stopwatch(seconds)
    yielding.use(watch)
    ended = ""
    try:
        call()
    except GivenUpError:
        ended = " (given up)"
    except Exception as error:  # noqa: BLE001 - how long an error takes counts too
        ended = f" ({getattr(error, 'sqlstate', type(error).__name__)})"
    watch.lap()
    yielding.use(None)
    return watch.longest, watch.where + ended


def _type(name: str) -> types.SqlType:
    found = types.type_named(name) or types.extension_type(name)
    assert found is not None, name
    return found


def _actual(oid: int) -> types.SqlType:
    declared = types.type_by_oid(oid)
    return _type(STANDS_FOR[declared.name]) if declared.name in STANDS_FOR else declared


class Cases:
    """The calls with values of a size."""

    def __init__(self, context: EvalContext, size: int) -> None:
        self._context = context
        self._settings = context.settings
        self._size = size

    def __iter__(self) -> Iterator[Case]:
        for kind, made in NONSENSE.items():
            yield from self._inputs(kind, cache(partial(made, self._size)))
        for name, kinds in LARGE.items():
            for kind, made in kinds.items():
                text = cache(partial(made, self._size))
                value = cache(lambda name=name, text=text: self._value(name, text()))
                yield from self._conversions(f"{name} {kind}", _type(name).oid, text, value)
                yield from self._calls(name, kind, value)

    def _value(self, name: str, text: str) -> Any:
        return types.input_function(_type(name).oid, self._settings)(text)

    def _inputs(self, kind: str, text: Callable[[], str]) -> Iterator[Case]:
        for type_ in types.all_types():
            if types.supported(type_.oid) and (not type_.element or type_.name in LARGE):
                read = partial(types.input_function, type_.oid, self._settings)
                yield f"input of {type_.name} from {kind}", lambda read=read: partial(read(), text())

    def _conversions(self, title: str, oid: int, text: Callable[[], str], value: Callable[[], Any]) -> Iterator[Case]:
        """A large value on its way in and out, to the disk and back, and as a key to sort by."""
        settings = self._settings
        send, stored = partial(types.send_function, oid, settings), partial(valuecodec.variable, oid)
        yield f"input of {title}", lambda: partial(types.input_function(oid, settings), text())
        yield f"output of {title}", lambda: partial(types.output_function(oid, settings), value())
        yield f"binary output of {title}", lambda: partial(send(), value())
        yield f"binary input of {title}", lambda: partial(types.receive_function(oid, settings), send()(value()))
        yield f"storing of {title}", lambda: partial(stored().encode, value())
        yield f"reading of {title}", lambda: partial(stored().decode, stored().encode(value()))
        if (key := types.sort_key(oid)) is not None:
            yield f"sort key of {title}", lambda: partial(key, value())

    def _calls(self, name: str, kind: str, value: Callable[[], Any]) -> Iterator[Case]:
        """Each function that takes the type, with the large value in each place, and in the first two."""
        for source in ("", *pgdata.extensions()):
            for proc in filter(functions.is_implemented, pgdata.procs(source)):
                places = [at for at, oid in enumerate(proc.proargtypes) if _actual(oid).name == name]
                for at in [range(at, at + 1) for at in places] + [range(2)] * (places[:2] == [0, 1]):
                    title = f"{functions.signature(proc)}, {name} {kind} at {'+'.join(str(n + 1) for n in at)}"
                    yield title, partial(self._call, proc, at, value)

    def _call(self, proc: pgdata.ProcRow, places: range, value: Callable[[], Any]) -> Callable[[], Any]:
        actual = [_actual(oid) for oid in proc.proargtypes]
        found = functions.implementation(proc, tuple(type_.oid for type_ in actual), _actual(proc.prorettype).oid)
        assert found is not None, "it is implemented"
        values = [self._context] if found.needs_context else []
        for place, type_ in enumerate(actual):
            short = SHORT.get(type_.name, "{1}" if types.is_array(type_.oid) else "1")
            values.append(value() if place in places else self._value(type_.name, short))

        def call() -> None:
            answer = found.call(*values)
            for number, _ in enumerate(answer if proc.proretset else ()):
                if number % yielding.ROWS == 0:  # as the executor does
                    yielding.yield_point()

        return call


def measure(cases: Cases, options: Options) -> None:
    """Print the calls with long turns."""
    count, worst = 0, 0.0
    for title, prepared in cases:
        if not any(word in title for word in options.only.split(",")):
            continue
        try:
            call = prepared()
        except DatabaseError:  # the type has no such form, or no small value is known of an argument's type
            continue
        seconds, where = longest_turn(call, options.seconds)
        if options.shown < seconds * 1e3 < 500:  # the first call may have imported a library
            seconds, where = min((seconds, where), longest_turn(call, options.seconds))
        count, worst = count + 1, max(worst, seconds)
        if seconds * 1e3 > options.shown:
            print(f"{seconds * 1e3:6.0f} ms  {title}: {where}", flush=True)
    print(f"{count} calls; the longest turn took {worst * 1e3:.0f} ms")


async def in_a_session(folder: str, options: Options) -> None:
    """Measure on a node of its own."""
    config = Config()
    cluster = replace(config.cluster, bind_address="127.0.0.1:0", data_directory=folder)
    node = Node(replace(config, cluster=cluster, storage=replace(config.storage, engine="memory")))
    await node.start()
    try:
        assert node.instance is not None, "running"
        session = Session(node.instance, user="shardforge", database="shardforge")
        await session.execute("BEGIN")
        gc.disable()  # the server's collector looks at young objects only
        measure(Cases(session.context().eval, options.megabytes * 1_000_000), options)
        await session.close()
    finally:
        await node.stop()


def main() -> None:
    options = parse(
        __doc__, megabytes=1, seconds=2.0, shown=25.0, only=("", "words in the names of calls, separated by commas")
    )
    if COMPILED:
        options.error("it needs the plain build: the pacer of the compiled one cannot be replaced")
    with tempfile.TemporaryDirectory(prefix="shardforge-yields-") as folder:
        asyncio.run(in_a_session(folder, options))
