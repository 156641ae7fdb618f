"""The lower layer of the PL/pgSQL parser, which reads names, embedded SQL, assignment targets and declarations.

Source: PostgreSQL 15, src/pl/plpgsql/src/pl_gram.y (read_sql_construct, read_into_target, decl_section).
"""

from __future__ import annotations

from typing import Final, NamedTuple, Protocol

from shardforge.errors import QueryError
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.catalog.collations import collatable
from shardforge.sql.parse import parse
from shardforge.sql.routines.conditions import checked_state
from shardforge.sql.routines.scanner import Token, scan
from shardforge.sql.routines.syntax import Dynamic, Fragment, Into, Target
from shardforge.sql.routines.variables import CursorQuery, Names, Variable
from shardforge.sql.types import oids
from shardforge.sql.types.registry import format_type, is_row_type

INTERRUPTIBLE = True  # safe to preempt: it uses only its own statement and a catalog snapshot


class Declared(NamedTuple):
    """The type of a variable. `collation` is like `Variable.collation`, and is set only by `%TYPE`."""

    oid: int
    typmod: int
    domain: int = 0
    collation: str = ""


class TypeOf(Protocol):
    """Resolves the type and collation names in a declaration."""

    def __call__(self, written: str, names: Names) -> Declared:
        """Resolve a type, including `%TYPE` and `%ROWTYPE`."""
        ...

    def collation(self, name: list[str]) -> str:
        """Resolve a possibly qualified collation name to its stored reference."""
        ...


_DIAGNOSTICS: Final = {
    False: ("row_count", "pg_context", "pg_routine_oid"),
    True: (
        "pg_context",
        "returned_sqlstate",
        "column_name",
        "constraint_name",
        "pg_datatype_name",
        "message_text",
        "table_name",
        "schema_name",
        "pg_exception_detail",
        "pg_exception_hint",
        "pg_exception_context",
    ),
}


class Reader:
    """A cursor over the tokens of a body. `token` is the next one, and `before` is the last one read."""

    def __init__(self, text: str, names: Names, variables: list[Variable], type_of: TypeOf) -> None:
        self.text = text
        self.names = names
        self.variables = variables
        self.fragments: list[Fragment] = []
        """All SQL fragments read so far, for later validation."""
        self.shadowing: list[str] = []
        """The variables that shadow a name of an enclosing scope."""
        self._type_of = type_of
        self._tokens = Pile(scan(text))
        self.at = 0
        self._line = 0, 1
        """The (offset, line) of the last line lookup. The next lookup resumes counting from there."""

    @property
    def token(self) -> Token:
        """The next token."""
        return self._tokens[self.at]

    @property
    def before(self) -> Token:
        """The last token read."""
        return self._tokens[self.at - 1]

    @property
    def line(self) -> int:
        """The line of the next token, from 1."""
        start = self.token.start
        known, line = self._line if self._line[0] <= start else (0, 1)
        self._line = start, line + self.text.count("\n", known, start)
        return self._line[1]

    # ---- tokens ----------------------------------------------------------------------------------

    def advance(self) -> Token:
        """Read a token."""
        token = self.token
        if token.kind == "end":
            raise self.unexpected()
        self.at += 1
        return token

    def text_since(self, start: int) -> str:
        """The text from an offset to the end of the last token read, excluding any trailing comment."""
        return self.text[start : self.before.end]

    def unexpected(self) -> QueryError:
        """Return a syntax error (42601) at the next token."""
        token = self.token
        if token.kind == "end":
            return QueryError("syntax error at end of input", "42601")
        return QueryError(f'syntax error at or near "{self.text[token.start : token.end]}"', "42601")

    def accept(self, *words: str) -> bool:
        """Read one of these words, if it is next."""
        if self.token.is_word(*words):
            self.at += 1
            return True
        return False

    def accept_sign(self, sign: str) -> bool:
        """Read this operator or punctuation, if it is next."""
        if self.token.is_sign(sign):
            self.at += 1
            return True
        return False

    def expect(self, word: str) -> None:
        """Read this word."""
        if not self.accept(word):
            raise self.unexpected()

    def expect_sign(self, sign: str) -> None:
        """Read this operator or punctuation."""
        if not self.accept_sign(sign):
            raise self.unexpected()

    def take(self, kind: str) -> Token:
        """Read a token of a kind."""
        if self.token.kind != kind:
            raise self.unexpected()
        return self.advance()

    def name(self) -> str:
        """Read a name."""
        if not self.token.is_name:
            raise self.unexpected()
        return self.advance().text

    def dotted_name(self) -> tuple[str, ...]:
        """Read a dot-separated name."""
        names = [self.name()]
        while self.accept_sign("."):
            names.append(self.name())
        return tuple(names)

    def string(self) -> str:
        """Read a string literal, and return its value."""
        token = self.take("string")
        tree = parse(f"SELECT {token.text}")[0].node
        value: str = tree["SelectStmt"]["targetList"][0]["ResTarget"]["val"]["A_Const"]["sval"].get("sval", "")
        return value

    def sqlstate(self) -> str:
        """Read a SQLSTATE."""
        return checked_state(self.string())

    def diagnostic(self, *, stacked: bool) -> str:
        """Read an item of GET DIAGNOSTICS. Raises: 42601."""
        token = self.advance()
        name = token.text if token.is_name else ""
        if name not in _DIAGNOSTICS[stacked]:
            if name in _DIAGNOSTICS[not stacked]:
                word = "GET STACKED DIAGNOSTICS" if stacked else "GET CURRENT DIAGNOSTICS"
                raise QueryError(f"diagnostics item {name.upper()} is not allowed in {word}", "42601")
            written = self.text[token.start : token.end]
            raise QueryError(f'unrecognized GET DIAGNOSTICS item at or near "{written}"', "42601")
        return name

    # ---- SQL -------------------------------------------------------------------------------------

    def sql(self, *ends: str, keep: bool = False) -> Fragment:
        """Read SQL up to one of these terminators outside brackets. The terminator is consumed unless `keep` is set."""
        line, start = self.line, self.token.start
        depth = 0
        while True:
            yield_point()
            token = self.token
            if token.kind == "end" or (token.is_sign(";") and ";" not in ends):
                raise self.unexpected()
            if depth == 0 and token.kind in ("word", "sign") and token.text in ends:
                break
            if token.is_sign("(", "[") or token.is_word("case"):
                depth += 1
            elif token.is_sign(")", "]") or token.is_word("end"):
                depth -= 1
            self.at += 1
        text = self.text_since(start)
        if not text:
            raise QueryError("missing expression", "42601") if ";" in ends else self.unexpected()
        if not keep:
            self.at += 1
        return self.fragment(text, line)

    def query(self, *ends: str) -> Fragment:
        """Read a statement up to one of these terminators."""
        fragment = self.sql(*ends)
        fragment.is_statement = True
        return fragment

    def fragment(self, text: str, line: int) -> Fragment:
        """Create a fragment in the current scope."""
        made = Fragment(text, self.names, line)
        self.fragments.append(made)
        return made

    def dynamic(self, end: str) -> Dynamic:
        """Read the query string and USING clause of an EXECUTE that returns rows."""
        text = self.sql("using", end)
        using = []
        while not self.before.is_word(end) and not self.before.is_sign(end):
            using.append(self.sql(",", end))
        return Dynamic(text, tuple(using))

    # ---- targets ---------------------------------------------------------------------------------

    def target(self, names: tuple[str, ...]) -> Target:
        """Resolve a name to an assignable variable or field. Raises: 42601."""
        found = self.names.find(names)
        if found is None:
            raise QueryError(f'"{".".join(names)}" is not a known variable', "42601")
        slot, fields = found
        self.check_assignable(slot)
        return Target(slot, tuple(fields))

    def scalar_target(self) -> Target:
        """Read a target that takes a single value. Raises: 42601."""
        names = self.dotted_name()
        target = self.target(names)
        type_oid = self.variables[target.slot].type
        if self.token.is_sign("[") or (not target.fields and (type_oid == oids.RECORD or is_row_type(type_oid))):
            raise QueryError(f'"{".".join(names)}" is not a scalar variable', "42601")
        return target

    def check_assignable(self, slot: int) -> None:
        """Raise 22005 if the variable is CONSTANT."""
        if self.variables[slot].constant:
            raise QueryError(f'variable "{self.variables[slot].name}" is declared CONSTANT', "22005")

    def assignment_target(self) -> Target | None:
        """Read the target before := or =, if one comes next; else read nothing."""
        if not self.token.is_name and self.token.kind != "parameter":
            return None
        start = self.at
        names: tuple[str, ...] = ()
        if self.token.kind == "parameter":
            names = (self.advance().text,)
        elif self._tokens[start + 1].is_sign(".", "[", ":=", "="):
            names = self.dotted_name() if not self._tokens[start + 1].is_sign("[") else (self.name(),)
        if names:
            subscripts, is_slice = self._subscripts()
            if self.token.is_sign(":=", "="):
                self.at += 1
                target = self.target(names)
                target.subscripts, target.is_slice = tuple(subscripts), is_slice
                return target
        self.at = start
        return None

    def _subscripts(self) -> tuple[list[tuple[Fragment | None, Fragment | None]], bool]:
        found: list[tuple[Fragment | None, Fragment | None]] = []
        is_slice = False
        while self.accept_sign("["):
            first = None if self.token.is_sign(":") else self.sql(":", "]", keep=True)
            if self.accept_sign(":"):
                is_slice = True
                last = None if self.token.is_sign("]") else self.sql("]", keep=True)
                found.append((first, last))
            else:
                found.append((None, first))
            self.expect_sign("]")
        return found, is_slice

    def into(self) -> Into:
        """Read the `[STRICT] targets` that follow INTO."""
        strict = self.token.is_word("strict") and not self._tokens[self.at + 1].is_sign(",", ".", ";")
        if strict:
            self.at += 1
        return Into(self.targets(), strict)

    def targets(self) -> tuple[Target, ...]:
        """Read a comma-separated list of targets."""
        targets = [self.target(self.dotted_name())]
        while self.accept_sign(","):
            targets.append(self.target(self.dotted_name()))
        return tuple(targets)

    # ---- declarations ----------------------------------------------------------------------------

    def declare(self, name: str, type_oid: int, typmod: int = -1, *, constant: bool = False) -> int:
        """Declare a variable in the current block, and return its slot. Raises: 42601 for a duplicate name."""
        if name in self.names.slots:
            raise QueryError(f'duplicate declaration at or near "{name}"', "42601")
        self.variables.append(Variable(name, type_oid, typmod, constant=constant))
        self.names.slots[name] = len(self.variables) - 1
        return len(self.variables) - 1

    def declarations(self) -> list[int]:
        """Read the declarations after DECLARE, and return their slots in order."""
        slots = []
        while not self.token.is_word("begin", "declare"):
            if self.token.is_sign("<<"):
                raise QueryError("block label must be placed before DECLARE, not after", "42601")
            slot = self._declaration()
            if slot is not None:
                slots.append(slot)
        return slots

    def _declared_name(self) -> str:
        name = self.name()
        if self.names.find((name,)) is not None:
            self.shadowing.append(name)
        return name

    def _declaration(self) -> int | None:
        name = self._declared_name()
        if self.accept("alias"):
            self.expect("for")
            aliased = (self.advance().text,) if self.token.kind == "parameter" else self.dotted_name()
            found = self.names.find(aliased)
            if found is None:
                raise QueryError(f'variable "{".".join(aliased)}" does not exist', "42704")
            self.names.slots[name] = found[0]
            self.expect_sign(";")
            return None
        constant = self.accept("constant")
        if self.token.is_word("cursor", "scroll") or (
            self.token.is_word("no") and self._tokens[self.at + 1].is_word("scroll")
        ):
            return self._cursor(name)
        start = self.token.start
        depth = 0
        while depth or not (self.token.is_sign(";", ":=", "=") or self.token.is_word("not", "default", "collate")):
            depth += self.token.is_sign("(", "[") - self.token.is_sign(")", "]")
            self.advance()
        written = self.text_since(start)
        if not written:
            raise QueryError("missing data type declaration", "42601")
        type_oid, typmod, domain, collation = self._type_of(written, self.names)
        if self.accept("collate"):
            if not collatable(type_oid):
                raise QueryError(f"collations are not supported by type {format_type(type_oid)}", "42804")
            collation = self._type_of.collation(list(self.dotted_name()))
        not_null = self.accept("not")
        if not_null:
            self.expect("null")
        default = None
        if self.accept("default") or self.accept_sign(":=") or self.accept_sign("="):
            default = self.sql(";")
            known = self.names  # copy the scope, so that later declarations cannot shadow its names
            default.names = Names(known.parent, known.label, dict(known.slots), known.relations)
        else:
            self.expect_sign(";")
        if not_null and default is None:
            raise QueryError(f'variable "{name}" must have a default value, since it\'s declared NOT NULL', "22004")
        slot = self.declare(name, type_oid, typmod, constant=constant)
        self.variables[slot].not_null = not_null
        self.variables[slot].collation = collation
        self.variables[slot].default = default
        self.variables[slot].domain = domain
        return slot

    def _cursor(self, name: str) -> int:
        scroll: bool | None = None
        if self.accept("no"):
            scroll = False
            self.expect("scroll")
        elif self.accept("scroll"):
            scroll = True
        self.expect("cursor")
        outer = self.names
        self.names = Names(outer)
        arguments: list[tuple[str, int]] = []
        if self.accept_sign("("):
            while True:
                argument = self._declared_name()
                start, depth = self.token.start, 0
                while depth or not self.token.is_sign(",", ")"):
                    depth += self.token.is_sign("(") - self.token.is_sign(")")
                    self.advance()
                declared = self._type_of(self.text_since(start), outer)
                arguments.append((argument, self.declare(argument, declared.oid, declared.typmod)))
                self.variables[-1].collation = declared.collation
                if self.accept_sign(")"):
                    break
                self.expect_sign(",")
        if not self.accept("for"):
            self.expect("is")
        query = self.query(";")
        self.names = outer
        slot = self.declare(name, oids.REFCURSOR)
        names, slots = tuple(n for n, _ in arguments), tuple(s for _, s in arguments)
        self.variables[slot].cursor = CursorQuery(query, names, slots, scroll)
        return slot

    def cursor_arguments(self, slot: int) -> list[Fragment]:
        """Read a bound cursor's arguments, and return them in declaration order. Raises: 42601."""
        cursor = self.variables[slot].cursor
        assert cursor is not None, "asked of bound cursors"
        given: dict[str, Fragment] = {}
        if self.accept_sign("("):
            while True:
                name = ""
                if self.token.is_name and self._tokens[self.at + 1].is_sign(":=", "=>"):
                    name = self.name()
                    self.at += 1
                value = self.sql(",", ")", keep=True)
                name, cursor_name = name or next(iter(cursor.names[len(given) :]), ""), self.variables[slot].name
                if name not in cursor.names:
                    raise QueryError(f'cursor "{cursor_name}" has no such argument', "42601")
                if name in given:
                    message = f'value for parameter "{name}" of cursor "{cursor_name}" specified more than once'
                    raise QueryError(message, "42601")
                given[name] = value
                if self.accept_sign(")"):
                    break
                self.expect_sign(",")
        if len(given) < len(cursor.names):
            raise QueryError(f'not enough arguments for cursor "{self.variables[slot].name}"', "42601")
        return [given[name] for name in cursor.names]
