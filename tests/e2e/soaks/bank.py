"""The clients of the standby's soak: tellers and a builder at the primary, and auditors at the standby.

Each transaction leaves what an auditor needs to judge it, so the auditors need no connection to the primary.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field
from datetime import UTC, datetime

import psycopg

from tests.e2e.client import Connection, row

ACCOUNTS = 100
COPIED_ROWS = 1000
TRANSFER_SECONDS = 0.1
BUILD_SECONDS = 2.0
AUDIT_SECONDS = 0.2

SCHEMA = f"""
CREATE TABLE account (id int PRIMARY KEY, balance int NOT NULL, moves int NOT NULL);
INSERT INTO account SELECT g, 0, 0 FROM generate_series(1, {ACCOUNTS}) g;
CREATE TABLE transfer (id bigserial PRIMARY KEY, source int, target int, amount int, made float8);
CREATE TABLE progress (id int PRIMARY KEY, steps int, description text);
INSERT INTO progress VALUES (1, 0, '[]');
"""
COPY = "COPY part_{new} (id, v) FROM STDIN"
STEPS = (
    "CREATE TABLE part_{new} (id int PRIMARY KEY, v int); INSERT INTO part_{new} VALUES (0, {new})",
    COPY,
    "ALTER TABLE part_{new} ADD COLUMN extra int DEFAULT {new}; UPDATE part_{new} SET extra = v WHERE id < 10",
    "CREATE INDEX ON part_{new} (v)",
    "CREATE SEQUENCE part_{new}_ticket OWNED BY part_{new}.id START 1000000;"
    " INSERT INTO part_{new} SELECT nextval('part_{new}_ticket'), g FROM generate_series(1, 50) g",
    "CREATE ROLE part_{new}_clerk; GRANT SELECT ON part_{new} TO part_{new}_clerk",
    "DELETE FROM part_{new} WHERE v % 3 = 0 AND id < 1000000",
    "TRUNCATE part_{emptied}; INSERT INTO part_{emptied} VALUES (-1, {new})",
    "DROP TABLE IF EXISTS part_{dropped}; DROP ROLE IF EXISTS part_{dropped}_clerk",
)
"""The life of a table. The builder goes through these again and again, and each step is one transaction."""

_TOTALS = """
SELECT sum(balance), count(*), sum(moves), (SELECT count(*) FROM transfer), (SELECT max(made) FROM transfer)
FROM account
"""
_WRONG_BALANCES = """
SELECT id FROM (
    SELECT id, balance FROM account
    UNION ALL SELECT source, amount FROM transfer
    UNION ALL SELECT target, -amount FROM transfer
) AS entry GROUP BY id HAVING sum(balance) <> 0
"""
_RELATIONS = "SELECT relname, relkind, relacl::text FROM pg_class WHERE relname LIKE 'part%' ORDER BY relname"


def now() -> float:
    """The machine's time in seconds since 1970. Both clusters take theirs from the same clock."""
    return datetime.now(UTC).timestamp()


def describe(connection: Connection) -> str:
    """Describe all that the builder has made: relations, rights, roles, and a digest of each table's rows."""
    relations = connection.execute(_RELATIONS).fetchall()
    found = relations + connection.execute("SELECT rolname FROM pg_roles WHERE rolname ~ '^part' ORDER BY 1").fetchall()
    for table in (name for name, kind, _ in relations if kind == "r"):
        found.append(row(connection, f"SELECT count(*), md5(string_agg(t::text, '' ORDER BY id)) FROM {table} t"))
        found.append(row(connection, f"SELECT count(*), sum(id) FROM {table} WHERE v = 7"))  # by the index, if any
    return repr(found)


def transfer(connection: Connection, choice: random.Random) -> int:
    """Move money between two accounts, and return the transfer's number."""
    source, target = choice.sample(range(1, ACCOUNTS + 1), 2)
    amount = choice.randint(1, 1000)
    with connection.transaction():
        for account, change in sorted(((source, -amount), (target, amount))):
            connection.execute(
                "UPDATE account SET balance = balance + %s, moves = moves + 1 WHERE id = %s", (change, account)
            )
        entry = "INSERT INTO transfer (source, target, amount, made) VALUES (%s, %s, %s, %s) RETURNING id"
        return int(row(connection, entry, source, target, amount, now())[0])


@dataclass(repr=False)
class Committer:
    """A client of the primary."""

    random: random.Random
    acknowledged: dict[int, float] = field(default_factory=dict)
    """When each commit was acknowledged, by its number. Times are those of `now`."""

    def acknowledged_until(self, moment: float) -> set[int]:
        """The numbers of the commits that were acknowledged up to a moment."""
        return {number for number, at in self.acknowledged.items() if at <= moment}


class Teller(Committer):
    """Makes transfers."""

    def __call__(self, connection: Connection) -> None:
        """One transfer."""
        number = transfer(connection, self.random)
        self.acknowledged[number] = now()


class Builder(Committer):
    """Changes the schema. The same transaction stores how the primary describes the result."""

    def __call__(self, connection: Connection) -> None:
        """The next one of `STEPS`. The database knows which that is, also after a commit without an answer."""
        with connection.transaction():
            (done,) = row(connection, "SELECT steps FROM progress FOR UPDATE")
            new, step = done // len(STEPS) + 2, STEPS[done % len(STEPS)]
            statement = step.format(new=new, emptied=max(new - 1, 2), dropped=new - 2)
            if step == COPY:
                with connection.cursor().copy(statement) as copy:
                    for number in range(1, COPIED_ROWS + 1):
                        copy.write_row((number, self.random.randrange(100)))
            else:
                connection.execute(statement)
            connection.execute("UPDATE progress SET steps = %s, description = %s", (done + 1, describe(connection)))
        self.acknowledged[done + 1] = now()


@dataclass
class Audit:
    """What one read at the standby has seen."""

    begun: float
    transfers: int
    newest: float
    """When the newest transfer was made."""


@dataclass(repr=False)
class Auditor:
    """Reads at one node of the standby."""

    audits: list[Audit]
    """All auditors share this list, so time may not go back from one node to another either."""
    schemas: set[int] = field(default_factory=set)
    """The builder's steps whose results it has compared."""

    def __call__(self, connection: Connection) -> None:
        """Check the money, and the schema if that is new."""
        self._check_money(connection)
        self._check_schema(connection)

    def _check_money(self, connection: Connection) -> None:
        seen_before, begun = max((audit.transfers for audit in self.audits), default=0), now()
        money, accounts, moves, transfers, newest = row(connection, _TOTALS)
        totals = f"{accounts} accounts hold {money} after {moves} moves of {transfers} transfers"
        assert (money, accounts, moves) == (0, ACCOUNTS, 2 * transfers), totals
        assert transfers >= seen_before, f"a read saw {transfers} transfers, after another one had seen {seen_before}"
        if transfers > seen_before:
            assert not (wrong := connection.execute(_WRONG_BALANCES).fetchall()), f"{wrong} differ from their transfers"
        self.audits.append(Audit(begun, transfers, newest or 0.0))

    def _check_schema(self, connection: Connection) -> None:
        steps, expected = row(connection, "SELECT steps, description FROM progress")
        if steps in self.schemas:
            return
        try:
            found = describe(connection)
        except psycopg.errors.UndefinedTable as error:
            found = str(error)
        # As in PostgreSQL, no snapshot holds against DDL. So the description counts only if no step came meanwhile.
        if row(connection, "SELECT steps FROM progress") == (steps,):
            self.schemas.add(steps)
            assert found == expected, f"after {steps} steps the schema is {found}, and not {expected}"

    def check_at_rest(self, connection: Connection) -> None:
        """Check everything once more, in a cluster that nobody changes."""
        self(connection)
        assert not connection.execute(_WRONG_BALANCES).fetchall()
