"""Implements `shardforge sql`, which runs a prompt, scripts or commands like psql with ON_ERROR_STOP, on any server."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, nullcontext, suppress
from getpass import getpass
from pathlib import Path
from typing import Any, Final

import psycopg
from psycopg.pq import TransactionStatus
from psycopg.sql import SQL, Identifier

from shardforge.cli.aligned import Column, aligned
from shardforge.cli.exchange import QueryRunner
from shardforge.cli.script import Script
from shardforge.config import libpq

EXIT_FAILED, EXIT_DISCONNECTED, EXIT_SCRIPT_FAILED = 1, 2, 3
KEYWORDS: Final = (
    "ALTER BEGIN BY COMMIT CREATE DELETE DISTINCT DROP EXPLAIN FROM GROUP HAVING IN INDEX INSERT INTO JOIN LEFT LIMIT "
    "NOT NULL ON OR ORDER PRIMARY REFERENCES RETURNING ROLLBACK SELECT SET SHOW TABLE TRUNCATE UNION UNIQUE UPDATE "
    "VALUES VIEW WHERE WITH"
)
DESCRIBING: Final = r"\d \dt \di \dv \dm \ds \df \dT \dD \dn \du \dp \ddp \dx \l \sf".split()
HELP: Final = rf"""{" ".join(DESCRIBING)}  describe objects; add + for details, or a pattern
\timing [on|off]  show how long statements take     \x [on|off]  show each column on a line of its own
\password [role]  change a password                 \q  quit; statements end with ; and Ctrl-C cancels one"""
_NAMES: Final = (
    "SELECT table_name FROM information_schema.tables WHERE table_schema = 'public' "
    "UNION SELECT column_name FROM information_schema.columns WHERE table_schema = 'public'"
)


class Shell:
    """Runs the commands of one session."""

    def __init__(self, connection: psycopg.Connection[Any]) -> None:
        self._connection = connection
        self._runner = QueryRunner(connection, Script(sys.stdin.buffer))
        self._is_timing = False
        self._restriction = ""

    def run(self, command: bytes) -> bool:
        """Run SQL or a backslash command, and return whether it succeeded. Raises psycopg.Error if the session ends."""
        if not command.startswith(b"\\"):
            began = time.perf_counter()
            succeeded = self._runner.run(command)
            self._runner.print([f"Time: {(time.perf_counter() - began) * 1000:.3f} ms"] if self._is_timing else [])
            return succeeded
        name, *arguments = self._runner.decode(command).rstrip().rstrip(";").split(maxsplit=1)
        try:
            return self._backslash(name, "".join(arguments))
        except psycopg.Error as error:
            if self._connection.closed:
                raise
            return self._runner.fail(f"ERROR:  {error}")

    def _backslash(self, name: str, argument: str) -> bool:
        runner = self._runner
        if self._restriction:  # pg_dump sets this, in case a name in the dump is parsed as a command
            if (name, argument) != ("\\unrestrict", self._restriction):
                return runner.fail("backslash commands are restricted; only \\unrestrict with its key is allowed")
            self._restriction = ""
        elif any(word.startswith("\\") for word in argument.split()):  # psql would start another command, or SQL
            return runner.fail(f"{name}: a backslash command needs a line of its own")
        elif name == "\\restrict" and argument:
            self._restriction = argument
        elif name in ("\\timing", "\\x") and argument not in ("", "on", "off"):
            return runner.fail(f'unrecognized value "{argument}" for "{name}": on or off expected')
        elif name == "\\timing":
            self._is_timing = argument == "on" if argument else not self._is_timing
            runner.print([f"Timing is {'on' if self._is_timing else 'off'}."])
        elif name == "\\x":
            runner.is_expanded = argument == "on" if argument else not runner.is_expanded
            runner.print([f"Expanded display is {'on' if runner.is_expanded else 'off'}."])
        elif name == "\\password":
            return self._change_password(argument or self._connection.info.user)
        elif name == "\\?":
            runner.print([HELP])
        elif name in ("\\q", "\\quit"):
            runner.script.has_quit = True
        elif name.removesuffix("+") in DESCRIBING:
            return self._describe(f"{name} {argument}")
        else:
            return runner.fail(f"invalid command {name}; \\? lists the commands")
        return True

    def _change_password(self, role: str) -> bool:
        """Change a role's password. Only the SCRAM verifier is sent to the server."""
        password = getpass(f'Enter new password for user "{role}": ')
        if password != getpass("Enter it again: "):
            return self._runner.fail("Passwords didn't match.")
        secret = self._connection.pgconn.encrypt_password(password.encode(), role.encode(), b"scram-sha-256")
        self._connection.execute(SQL("ALTER ROLE {} PASSWORD {}").format(Identifier(role), secret.decode()))
        return True

    def _describe(self, command: str) -> bool:
        from pgspecial.main import PGSpecial  # slow to load

        with self._connection.cursor() as cursor:
            for title, rows, names, footer in PGSpecial().execute(cursor, command):
                if rows is None:
                    return self._runner.fail(footer)
                if rows is cursor and cursor.pgresult is not None:
                    self._runner.print_rows(cursor.pgresult, title or "")
                    continue
                cells = [["" if value is None else str(value).strip() for value in row] for row in rows]
                columns = [Column(name, [row[number] for row in cells]) for number, name in enumerate(names)]
                self._runner.print_table(title or "", [*aligned(columns), *(footer or "").splitlines()])
        return True

    def run_all(self, commands: Sequence[str], files: Sequence[Path], *, is_atomic: bool) -> bool:
        """Run commands and scripts until the first error, and return whether all succeeded. Raises OSError."""
        if is_atomic:
            self._connection.execute("BEGIN")
        if not all(map(self.run, self._commands(commands, files))):
            return False
        self._runner.script = Script(())
        if is_atomic:
            return self._runner.run(b"COMMIT", is_quiet=True)
        is_idle = self._connection.info.transaction_status == TransactionStatus.IDLE
        return is_idle or self._runner.fail("shardforge: a transaction was not committed, and is rolled back")

    def _commands(self, commands: Sequence[str], files: Sequence[Path]) -> Iterator[bytes]:
        yield from map(os.fsencode, commands)
        for file in files:
            with nullcontext(sys.stdin.buffer) if file == Path("-") else file.open("rb") as lines:
                self._runner.script = Script(lines, "" if file == Path("-") else str(file))
                yield from self._runner.script.commands(self._connection.info)

    def interact(self) -> None:
        """Prompt until the user quits. Ctrl-C discards the current input."""
        from prompt_toolkit import PromptSession, completion, history, lexers  # slow to load
        from pygments.lexers.sql import PostgresLexer

        words = [*KEYWORDS.split(), *(name for (name,) in self._connection.execute(_NAMES))]
        session: PromptSession[str] = PromptSession(
            history=history.FileHistory(Path.home() / ".shardforge_history"),
            completer=completion.WordCompleter(words, ignore_case=True),
            lexer=lexers.PygmentsLexer(PostgresLexer),
            complete_while_typing=False,
        )
        info = self._connection.info

        def lines() -> Iterator[bytes]:
            while True:
                sys.stdout.buffer.flush()
                pending, status = self._runner.script.pending, info.transaction_status.name
                mark = ("-" if pending else "=") + {"INTRANS": "*", "INERROR": "!"}.get(status, "")
                try:
                    text = session.prompt(">> " if status == "ACTIVE" else f"{info.dbname}{mark}> ")
                except EOFError:  # Ctrl-D ends the data of a COPY, or else the session
                    text = "\\." if status == "ACTIVE" else "\\q"
                    pending.clear()
                text = "\\q" if text.strip() in ("quit", "exit") and not pending and status != "ACTIVE" else text
                try:
                    data = f"{text}\n".encode(info.encoding)
                except UnicodeEncodeError as error:
                    self._runner.fail(f"{error.object[error.start]!a} has no equivalent in the client_encoding")
                    raise KeyboardInterrupt from None  # discards the statement, or cancels its COPY
                yield from data.splitlines(keepends=True)

        while not self._runner.script.has_quit:
            self._runner.script = Script(lines())
            with suppress(KeyboardInterrupt):
                for command in self._runner.script.commands(info):
                    self.run(command)
                    if self._runner.script.has_quit:  # unlike a script, the prompt drops an unfinished statement
                        break


def run_shell(dsn: str, commands: Sequence[str], files: Sequence[Path], *, is_atomic: bool) -> int:
    """Run `commands` or `files`, or else a prompt or standard input. Return psql's exit code."""
    try:
        with closing(_connect(dsn)) as connection:
            shell = Shell(connection)
            if commands:
                return 0 if shell.run_all(commands, (), is_atomic=is_atomic) else EXIT_FAILED
            if files or is_atomic or not sys.stdin.isatty():
                return 0 if shell.run_all((), files or [Path("-")], is_atomic=is_atomic) else EXIT_SCRIPT_FAILED
            shell.interact()
            return 0
    except BrokenPipeError:  # the reader closed the pipe; typer exits quietly
        raise
    except (psycopg.Error, OSError) as error:
        print(f"shardforge: {error}", file=sys.stderr)
        return EXIT_FAILED if isinstance(error, OSError) else EXIT_DISCONNECTED


def _connect(dsn: str) -> psycopg.Connection[Any]:
    try:
        return libpq.connect(dsn, autocommit=True, prepare_threshold=None)
    except psycopg.OperationalError as error:
        if error.pgconn is None or not error.pgconn.needs_password or not sys.stdin.isatty():
            raise
    return libpq.connect(dsn, autocommit=True, prepare_threshold=None, password=getpass())
