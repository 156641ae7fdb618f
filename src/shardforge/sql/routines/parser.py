"""Parses PL/pgSQL bodies into syntax trees. Embedded SQL is kept as text, and is bound when it first runs.

Source: PostgreSQL 15, src/pl/plpgsql/src/pl_gram.y.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from shardforge.encoding.letters import BLANKS
from shardforge.errors import QueryError
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.routines import syntax
from shardforge.sql.routines.conditions import states_of
from shardforge.sql.routines.reader import Reader, TypeOf
from shardforge.sql.routines.syntax import Body, Dynamic, Fragment, Into, Statement, Target
from shardforge.sql.routines.variables import Names, Variable
from shardforge.sql.types import oids

INTERRUPTIBLE = True  # safe to preempt: it uses only its own statement and a catalog snapshot

PREFERRED: Final = {"use_column": "column", "use_variable": "variable"}
"""Maps the values of `variable_conflict` to those of `bind.environment.Variables.preferred`."""
_LEVELS: Final = ("debug", "log", "info", "notice", "warning", "exception")
_OPTIONS: Final = ("message", "detail", "hint", "errcode", "column", "constraint", "datatype", "table", "schema")
_DIRECTIONS: Final = ("next", "prior", "first", "last", "absolute", "relative", "forward", "backward")


class Parser(Reader):
    """Parses one body. Declarations are appended to `variables`, and `names` is the current scope."""

    def __init__(self, text: str, names: Names, variables: list[Variable], type_of: TypeOf) -> None:
        super().__init__(text, names, variables, type_of)
        self._statements: Final[dict[str, Callable[[int], Statement]]] = {
            "if": self._if,
            "case": self._case,
            "while": self._while,
            "loop": self._loop,
            "for": self._for,
            "foreach": self._foreach,
            "exit": self._exit,
            "continue": self._exit,
            "return": self._return,
            "raise": self._raise,
            "assert": self._assert,
            "perform": self._perform,
            "execute": self._execute,
            "get": self._diagnostics,
            "open": self._open,
            "fetch": self._fetch,
            "move": self._fetch,
            "close": self._close,
            "commit": self._end_transaction,
            "rollback": self._end_transaction,
        }
        self.preferred = ""
        """The value of `#variable_conflict`, as in `bind.environment.Variables.preferred`."""
        self.prints_parameters: bool | None = None
        """The value of `#print_strict_params`, if the body has that option."""
        self.returns: list[syntax.Return] = []
        self._labels: list[tuple[str, bool]] = []
        """(label, is a loop) for each enclosing block or loop, outermost first."""

    def parse(self) -> syntax.Block:
        """Parse the body's outermost block. Raises: 42601 and related errors."""
        while self.accept_sign("#"):
            self._option()
        block = self._block(self._label())
        self.accept_sign(";")
        if self.token.kind != "end":
            raise self.unexpected()
        return block

    def _option(self) -> None:
        if self.accept("variable_conflict"):
            if not self.token.is_word("error", "use_column", "use_variable"):
                raise self.unexpected()
            self.preferred = PREFERRED.get(self.advance().text, "")
        elif self.accept("print_strict_params"):
            if not self.token.is_word("on", "off"):
                raise self.unexpected()
            self.prints_parameters = self.advance().text == "on"
        else:
            raise self.unexpected()

    # ---- blocks ----------------------------------------------------------------------------------

    def _label(self) -> str:
        if not self.accept_sign("<<"):
            return ""
        label = self.name()
        self.expect_sign(">>")
        return label

    def _end_label(self, label: str) -> None:
        if self.token.is_name:
            given = self.name()
            if given != label:
                raise QueryError(f'end label "{given}" differs from block\'s label "{label}"', "42601")

    def _block(self, label: str) -> syntax.Block:
        line = self.line
        outer = self.names
        self.names = Names(outer, label)
        self._labels.append((label, False))
        declared: list[int] = []
        while self.accept("declare"):
            declared += self.declarations()
        self.expect("begin")
        body = self._body("exception", "end")
        block = syntax.Block(line, label, declared, body)
        if self.accept("exception"):
            self._handlers(block)
        self.expect("end")
        self._end_label(label)
        self._labels.pop()
        self.names = outer
        return block

    def _handlers(self, block: syntax.Block) -> None:
        outer = self.names
        self.names = Names(outer)
        block.state_slot = self.declare("sqlstate", oids.TEXT, constant=True)
        self.declare("sqlerrm", oids.TEXT, constant=True)
        while self.accept("when"):
            states: set[str] = set()
            others = False
            while True:
                if self.accept("sqlstate"):
                    states.add(self.sqlstate())
                else:
                    name = self.name()
                    if name == "others":
                        others = True
                    else:
                        states.update(states_of(name))
                if not self.accept("or"):
                    break
            self.expect("then")
            body = self._body("when", "end")
            block.handlers.append(syntax.Handler(frozenset(states), others, body))
        self.names = outer

    def _body(self, *ends: str) -> Body:
        body: Body = []
        while not self.token.is_word(*ends):
            if self.token.kind == "end":
                raise self.unexpected()
            if self.accept("null"):
                self.expect_sign(";")
                continue
            body.append(self._statement())
        return body

    def _statement(self) -> Statement:
        yield_point()
        line = self.line
        label = self._label()
        token = self.token
        if token.is_word("declare", "begin"):
            block = self._block(label)
            self.expect_sign(";")
            return block
        if label and not token.is_word("loop", "while", "for", "foreach"):
            raise self.unexpected()
        target = self.assignment_target()
        if target is not None:
            value = self.sql(";")
            value.assignment = self.text[token.start : self.before.start].strip()
            return syntax.Assign(line, target, value)
        parse = self._statements.get(token.text) if token.kind == "word" else None
        if parse is None:
            return self._sql_statement(line)
        if token.is_word("loop", "while", "for", "foreach"):
            outer = self.names
            self._labels.append((label, True))
            self.names = Names(outer, label)
            self.advance()
            statement = parse(line)
            self.names = outer
            self._labels.pop()
            self._end_label(label)
            self.expect_sign(";")
            return statement
        self.advance()
        return parse(line)

    # ---- conditionals and loops ------------------------------------------------------------------

    def _if(self, line: int) -> Statement:
        branches = [(self.sql("then"), self._body("elsif", "elseif", "else", "end"))]
        while self.accept("elsif", "elseif"):
            branches.append((self.sql("then"), self._body("elsif", "elseif", "else", "end")))
        otherwise = self._body("end") if self.accept("else") else []
        self._end("if")
        return syntax.If(line, branches, otherwise)

    def _end(self, word: str) -> None:
        self.expect("end")
        self.expect(word)
        self.expect_sign(";")

    def _case(self, line: int) -> Statement:
        outer = self.names
        value = None if self.token.is_word("when") else self.sql("when", keep=True)
        slot, name = -1, ""
        if value is not None:
            name = f"__case_variable_{len(self.variables)}__"
            slot = self._declare_in_new_scope(name, oids.INT4)  # a placeholder type until the value is known
        whens = []
        while self.accept("when"):
            test = self.sql("then")
            if value is not None:
                test.text = f"{name} IN ({test.text})"
            whens.append((test, self._body("when", "else", "end")))
        otherwise = self._body("end") if self.accept("else") else None
        self._end("case")
        self.names = outer
        return syntax.Case(line, value, whens, otherwise, slot)

    def _loop_body(self) -> Body:
        body = self._body("end")
        self.expect("end")
        self.expect("loop")
        return body

    def _loop(self, line: int) -> Statement:
        return syntax.Loop(line, self._labels[-1][0], None, self._loop_body())

    def _while(self, line: int) -> Statement:
        condition = self.sql("loop")
        return syntax.Loop(line, self._labels[-1][0], condition, self._loop_body())

    def _for(self, line: int) -> Statement:
        label = self._labels[-1][0]
        names = [self.dotted_name()]
        while self.accept_sign(","):
            names.append(self.dotted_name())
        self.expect("in")
        if self.accept("execute"):
            source: Fragment | Dynamic | syntax.CursorCall = self.dynamic("loop")
            return syntax.ForRows(line, label, Into(tuple(map(self.target, names))), source, self._loop_body())
        reverse = self.accept("reverse")
        cursor = self._bound_cursor()
        if cursor is not None:
            self.expect("loop")
            slot = self._declare_in_new_scope(names[0][0], oids.RECORD)
            return syntax.ForRows(line, label, Into((Target(slot),)), cursor, self._loop_body())
        first = self.sql("loop", "..")
        if not self.before.is_sign(".."):
            if reverse:
                raise QueryError("cannot specify REVERSE in query FOR loop", "42601")
            first.is_statement = True
            return syntax.ForRows(line, label, Into(tuple(map(self.target, names))), first, self._loop_body())
        upper = self.sql("loop", "by")
        step = self.sql("loop") if self.before.is_word("by") else None
        if len(names) > 1 or len(names[0]) > 1:
            raise QueryError("integer FOR loop must have only one target variable", "42601")
        slot = self._declare_in_new_scope(names[0][0], oids.INT4)
        return syntax.ForRange(line, label, slot, first, upper, step, reverse, self._loop_body())

    def _declare_in_new_scope(self, name: str, type_oid: int) -> int:
        """Declare a variable in a new scope, so that the parts of the statement parsed so far cannot see it."""
        self.names = Names(self.names)
        return self.declare(name, type_oid)

    def _bound_cursor(self) -> syntax.CursorCall | None:
        """The bound cursor that FOR ... IN or OPEN names, with its arguments."""
        token = self.token
        found = self.names.find((token.text,)) if token.is_name else None
        if found is None or self.variables[found[0]].cursor is None:
            return None
        self.advance()
        return syntax.CursorCall(found[0], self.cursor_arguments(found[0]))

    def _foreach(self, line: int) -> Statement:
        label = self._labels[-1][0]
        targets = self.targets()
        depth = 0
        if self.accept("slice"):
            depth = int(self.take("number").text)
        self.expect("in")
        self.expect("array")
        array = self.sql("loop")
        return syntax.Foreach(line, label, Into(targets), depth, array, self._loop_body())

    def _exit(self, line: int) -> Statement:
        is_continue = self.before.is_word("continue")
        label = "" if self.token.is_word("when") or self.token.is_sign(";") else self.name()
        condition = self.sql(";") if self.accept("when") else None
        if condition is None:
            self.expect_sign(";")
        word = "CONTINUE" if is_continue else "EXIT"
        if label:
            is_loop_label = next((loop for known, loop in reversed(self._labels) if known == label), None)
            if is_loop_label is None:
                raise QueryError(
                    f'there is no label "{label}" attached to any block or loop enclosing this statement', "42601"
                )
            if is_continue and not is_loop_label:
                raise QueryError(f'block label "{label}" cannot be used in CONTINUE', "42601")
        elif not any(loop for _, loop in self._labels):
            hint = "" if is_continue else ", unless it has a label"
            raise QueryError(f"{word} cannot be used outside a loop{hint}", "42601")
        return syntax.Exit(line, is_continue, label, condition)

    # ---- results and errors ----------------------------------------------------------------------

    def _return(self, line: int) -> Statement:
        if self.accept("next"):
            return syntax.ReturnNext(line, None if self.accept_sign(";") else self.sql(";"))
        if self.accept("query"):
            if self.accept("execute"):
                return syntax.ReturnQuery(line, self.dynamic(";"))
            return syntax.ReturnQuery(line, self.query(";"))
        self.returns.append(syntax.Return(line, None if self.accept_sign(";") else self.sql(";")))
        return self.returns[-1]

    def _raise(self, line: int) -> Statement:
        if self.accept_sign(";"):
            return syntax.Raise(line, "", "", "", None, [], [])
        level = "exception"
        if self.token.is_word(*_LEVELS):
            level = self.advance().text
        condition, name, message = "", "", None
        arguments: list[Fragment] = []
        if self.token.kind == "string":
            message = self.string()
            while self.accept_sign(","):
                arguments.append(self.sql(",", ";", "using", keep=True))
            placeholders = message.replace("%%", "").count("%")
            if placeholders != len(arguments):
                many = "many" if len(arguments) > placeholders else "few"
                raise QueryError(f"too {many} parameters specified for RAISE", "42601")
        elif self.accept("sqlstate"):
            condition = name = self.sqlstate()
        elif self.token.is_name and not self.token.is_word("using"):
            name = self.name()
            condition = states_of(name)[0]
        options: list[tuple[str, Fragment]] = []
        if self.accept("using"):
            while True:
                option = self.name()
                if option not in _OPTIONS:
                    raise QueryError(f'unrecognized RAISE statement option "{option}"', "42601")
                if not self.accept_sign("="):
                    self.expect_sign(":=")
                options.append((option, self.sql(",", ";", keep=True)))
                if not self.accept_sign(","):
                    break
        self.expect_sign(";")
        return syntax.Raise(line, level, condition, name, message, arguments, options)

    def _assert(self, line: int) -> Statement:
        condition = self.sql(",", ";")
        message = self.sql(";") if self.before.is_sign(",") else None
        return syntax.Assert(line, condition, message)

    # ---- SQL -------------------------------------------------------------------------------------

    def _perform(self, line: int) -> Statement:
        fragment = self.query(";")
        fragment.text = f"SELECT {fragment.text}"
        return syntax.Run(line, fragment, None, perform=True)

    def _execute(self, line: int) -> Statement:
        text = self.sql("into", "using", ";")
        into, using = None, []
        while not self.before.is_sign(";"):
            if self.before.is_word("into"):
                into = self.into()
                if not self.token.is_word("using"):
                    self.expect_sign(";")
                    break
                self.advance()
            else:
                using.append(self.sql("into", ",", ";"))
        return syntax.Run(line, Dynamic(text, tuple(using)), into)

    def _sql_statement(self, line: int) -> Statement:
        """Parse any other statement as SQL. Its INTO clause is replaced by spaces."""
        if self.token.kind not in ("word", "quoted") and not self.token.is_sign("("):
            raise self.unexpected()
        first, start = self.token, self.token.start
        parts: list[str] = []
        into: Into | None = None
        depth = 0
        while not (depth == 0 and self.token.is_sign(";")):
            if self.token.kind == "end":
                raise self.unexpected()
            if self.token.is_sign("(", ")"):
                depth += 1 if self.token.text == "(" else -1
            if self.token.is_word("into") and not self.before.is_word("insert", "merge") and self.at > 0:
                if into is not None:
                    raise QueryError("INTO specified more than once", "42601")
                clause = self.advance().start
                into = self.into()
                parts.append(self.text[start:clause].ljust(self.token.start - start))
                start = self.token.start
                continue
            self.advance()
        parts.append(self.text_since(start))
        self.expect_sign(";")
        source = self.fragment("".join(parts).strip(BLANKS), line)
        source.is_statement, source.is_do = True, first.is_word("do")
        return syntax.Run(line, source, into, call=first.is_word("call"))

    # ---- diagnostics, cursors, transactions ------------------------------------------------------

    def _diagnostics(self, line: int) -> Statement:
        stacked = self.accept("stacked")
        if not stacked:
            self.accept("current")
        self.expect("diagnostics")
        items = []
        while True:
            target = self.scalar_target()
            if not self.accept_sign("="):
                self.expect_sign(":=")
            items.append((target, self.diagnostic(stacked=stacked)))
            if not self.accept_sign(","):
                break
        self.expect_sign(";")
        return syntax.Diagnostics(line, stacked, items)

    def _cursor_slot(self) -> int:
        name = self.name()
        found = self.names.find((name,))
        if found is None:
            raise QueryError(f'"{name}" is not a known variable', "42601")
        if self.variables[found[0]].type != oids.REFCURSOR:
            raise QueryError(f'variable "{name}" must be of type cursor or refcursor', "42804")
        return found[0]

    def _open(self, line: int) -> Statement:
        cursor = self._bound_cursor()
        if cursor is not None:
            self.expect_sign(";")
            bound = self.variables[cursor.slot].cursor
            return syntax.Open(line, cursor.slot, cursor, bound is not None and bound.scroll is not False)
        slot = self._cursor_slot()
        scroll = not self.accept("no")
        self.accept("scroll")
        self.expect("for")
        if self.accept("execute"):
            return syntax.Open(line, slot, self.dynamic(";"), scroll)
        return syntax.Open(line, slot, self.query(";"), scroll)

    def _fetch(self, line: int) -> Statement:
        move = self.before.is_word("move")
        direction, count = "next", None
        if self.token.is_word(*_DIRECTIONS):
            direction = self.advance().text
            if direction in ("absolute", "relative"):
                count = self.sql("from", "in", keep=True)
            elif direction in ("forward", "backward") and not self.token.is_word("from", "in"):
                if self.accept("all"):
                    direction += " all"
                else:
                    count = self.sql("from", "in", keep=True)
        elif self.accept("all"):
            direction = "forward all"
        elif self.token.kind == "number" or self.token.is_sign("-"):
            direction, count = "forward", self.sql("from", "in", keep=True)
        self.accept("from", "in")
        slot = self._cursor_slot()
        into = None
        if not move:
            self.expect("into")
            into = self.into()
        self.expect_sign(";")
        return syntax.Fetch(line, slot, direction, count, into)

    def _close(self, line: int) -> Statement:
        slot = self._cursor_slot()
        self.expect_sign(";")
        return syntax.Close(line, slot)

    def _end_transaction(self, line: int) -> Statement:
        commit = self.before.is_word("commit")
        chain = False
        if self.accept("and"):
            chain = not self.accept("no")
            self.expect("chain")
        self.expect_sign(";")
        return syntax.EndTransaction(line, commit, chain)
