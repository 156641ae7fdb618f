"""Random statements that change settings and sequences while they read them, or that name the time by a word.

The answers must not depend on PostgreSQL's plan. So the rows come in the order of their keys, or a sort comes before
every call. The times themselves differ between two servers, so only comparisons of them are shown.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from tests.combinations.calls import BEGIN, EFFECTS, Calls
from tests.combinations.compare import Step

DEFINITION: Final = (
    "CREATE FUNCTION entered(x int) RETURNS int LANGUAGE plpgsql"
    " AS $$ BEGIN PERFORM set_config('my.x', coalesce(x % 3, 0)::text, true); RETURN x; END $$",
    "CREATE FUNCTION setting() RETURNS int LANGUAGE plpgsql STABLE AS $$ BEGIN RETURN current_setting('my.x'); END $$",
    "CREATE VIEW own AS SELECT * FROM u WHERE id <= current_setting('my.x')::int",
    "CREATE TABLE numbered (id int DEFAULT nextval('counter'), a int)",
    "CREATE TYPE visit AS (who text, at timestamptz)",
    "CREATE DOMAIN period AS tstzrange",
    "CREATE DOMAIN instant AS timestamptz",
)
_WORDS: Final = {
    "now": "now()",
    "NOW()": "now()",
    "today": "current_date::timestamptz",
    "tomorrow": "(current_date + 1)::timestamptz",
    "Yesterday": "(current_date - 1)::timestamptz",
    "2020-03-04 05:06": "make_timestamptz(2020, 3, 4, 5, 6, 0)",
    "03/04/2020": "make_timestamptz(2020, 3, 4, 0, 0, 0)",
}
_CONTAINERS: Final = (
    ("{}", "{}::timestamptz"),
    ("{}", "{}::instant"),
    ("{}", "{}::timestamp::timestamptz"),
    ('{{"{}"}}', "({}::timestamptz[])[1]"),
    ('{{"{}"}}', "({}::instant[])[1]"),
    ('["{}",)', "lower({}::tstzrange)"),
    ('(,"{}")', "upper({}::period)"),
    ('{{["{}",)}}', "lower({}::tstzmultirange)"),
    ('{{"[\\"{}\\",)"}}', "lower(({}::tsrange[])[1])::timestamptz"),
    ('(snow,"{}")', "({}::visit).at"),
    ('{{"(now,\\"{}\\")"}}', "(({}::visit[])[1]).at"),
)
"""The text around a time, and the expression that takes the time out of it again."""
_ZONES: Final = ("UTC", "Pacific/Kiritimati", "Pacific/Pago_Pago")
_ENDINGS: Final = ("COMMIT", "ROLLBACK", "COMMIT AND CHAIN", "ROLLBACK AND CHAIN", "NULL")


class Moments(Calls):
    """The steps of one seed."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._pure = False

    def steps(self) -> list[Step]:
        """They may leave a transaction open."""
        kinds: list[Callable[[], list[Step]]] = [*[self._in_order] * 6, self._words, self._words, self._procedure]
        return self._dice.choice(kinds)()

    def _call(self, argument: str) -> str:
        forms = [
            "set_config('my.x', coalesce({} % 3, 0)::text, true)::int",
            "entered({})",
            "({} + current_setting('my.x')::int)",
            "({} + setting())",
            "({} + (SELECT count(*) FROM own)::int)",
            "({} + nextval('counter')::int % 2)",
            "({} + currval('counter')::int % 3)",
            "({} + lastval()::int % 3)",
        ]
        return self._dice.choice(forms).format(argument)

    def _in_order(self) -> list[Step]:
        dice = self._dice

        def values(*rows: str) -> str:
            return ", ".join(self._call(self._value(rows, dice.randint(0, 1))) for _ in range(dice.randint(2, 3)))

        def one(*rows: str) -> str:
            return self._call(self._value(rows, 0))

        forms: list[Callable[[], str]] = [
            lambda: f"SELECT {values()}",
            lambda: f"SELECT id, {values('t')} FROM t{dice.maybe(30, ' LIMIT 3')}",
            lambda: f"SELECT id, entered({one('t')}), setting() FROM t ORDER BY -id{dice.maybe(50, ' LIMIT 3')}",
            lambda: f"SELECT id, {values('q')} FROM (SELECT id, entered({one('t')}) AS a, b FROM t) q",
            lambda: f"WITH q AS (SELECT id, entered({one('t')}) AS a, b FROM t) SELECT id, {values('q')} FROM q",
            lambda: f"SELECT id, {values('t')} FROM t WHERE entered({one('t')}) > 0",
            lambda: f"WITH w AS (SELECT entered({one()})) SELECT id FROM w, own",
            lambda: f"WITH w AS (SELECT nextval('counter')) SELECT * FROM t, w WHERE id = {dice.randint(4, 7)}",
            lambda: f"INSERT INTO numbered (a) VALUES ({one()}) RETURNING *, {values('numbered').replace('.b', '.a')}",
            lambda: "INSERT INTO numbered (a) SELECT a FROM t RETURNING *, " + self._call("id"),
            lambda: f"UPDATE t SET a = entered({one('t')}), b = {one('t')} RETURNING id, {values('t')}",
        ]
        return [f"{BEGIN}, nextval('counter'); SET LOCAL my.x = 1", dice.choice(forms)(), EFFECTS]

    def _words(self) -> list[Step]:
        """One text, again and again: its plan is cached while the time and the settings change."""
        dice = self._dice
        word, meant = dice.choice(list(_WORDS.items()))
        around, taken = dice.choice(_CONTAINERS)
        text = around.format(word)
        user = dice.choice(["SELECT {} = {}", "SELECT {} = {} FROM t WHERE id = 1", "SELECT 1 FROM u WHERE {} = {}"])
        literal, bound = (user.format(taken.format(value), meant) for value in (f"'{text}'", "$1"))
        asked: Step = (bound, text) if dice.chance(50) else literal
        steps: list[Step] = ["BEGIN"] if dice.chance(25) else []
        for _ in range(4):
            if dice.chance(40):
                steps.append(f"SET TimeZone = '{dice.choice(_ZONES)}'; SET DateStyle = {dice.choice(['DMY', 'MDY'])}")
            steps.append(asked)
        return [*steps, "RESET TimeZone; RESET DateStyle"]

    def _procedure(self) -> list[Step]:
        dice = self._dice
        clocks = ["now()", "statement_timestamp()", "(SELECT current_timestamp)", "word::timestamptz", "txid_current()"]
        body = ""
        for _ in range(3):
            clock = dice.choice(clocks)
            body += f"old := {clock}; PERFORM pg_sleep(0.001); {dice.choice(_ENDINGS)}; new := {clock};"
            body += " told := told || (old = new); "
        block = f"DECLARE old text; new text; told text := ''; word text := 'now'; BEGIN {body}"
        return [f"DO $$ {block} PERFORM set_config('my.told', told, false); END $$", "SHOW my.told"]
