"""The tables of a forum, and the values that its statements take.

A statement names its values, as in `WHERE user_id = :user`. With a question mark, as in `:user?`, the value is that of
an optional filter, and is often NULL. Both sizes end at the same hour, so a recent time finds the same number of rows.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from hashlib import md5
from typing import NamedTuple

from tests.combinations.schemas import Dice
from tests.plans.cliffs.cases import Data, Probe
from tests.plans.columns import quoted
from tests.plans.slots import Filled

POSTS = 4000
"""Those of the large forum."""
_END = datetime(2025, 1, 1, tzinfo=UTC)
_HOUR = f"timestamptz '{_END}' - (n - g) * interval '1 hour'"
_WORD = "translate(left(md5(g::text), 6), '0123456789', 'ghijklmnop')"


class _Table(NamedTuple):
    share: float
    """Its rows for each post."""
    columns: str
    values: str
    """Those of row `g` of `n`."""
    indexes: tuple[str, ...] = ()


_TABLES = {
    "forums": _Table(
        0.05,
        "id int PRIMARY KEY, slug text NOT NULL UNIQUE, parent_id int, is_private bool NOT NULL",
        "g, 'forum-' || g, nullif(g / 4, 0), g % 9 = 0",
        ("(parent_id)",),
    ),
    "users": _Table(
        0.25,
        """id int PRIMARY KEY, name varchar(40) NOT NULL UNIQUE, email text NOT NULL, role text NOT NULL,
        country char(2) NOT NULL, karma int NOT NULL, is_active bool NOT NULL, invited_by int, profile jsonb NOT NULL,
        created_at timestamptz NOT NULL, banned_at timestamptz""",
        f"""g, {_WORD}, 'User' || g || '@example.test',
        CASE WHEN g IN (3, 50) THEN 'admin' WHEN g % 10 = 1 THEN 'moderator' ELSE 'member' END,
        chr(65 + g % 20) || 'X', g * 37 % 1009, g % 12 <> 0, CASE WHEN g % 3 = 0 THEN g / 6 + 1 END,
        jsonb_build_object('team', g / 3), {_HOUR}, CASE WHEN g IN (20, 40, 60) THEN {_HOUR} END""",
        (
            "(lower(email))",
            "(created_at)",
            "(invited_by)",
            "(banned_at)",
            "(country, karma)",
            "USING gin (name gin_trgm_ops)",
            "USING gin (profile jsonb_path_ops)",
        ),
    ),
    "posts": _Table(
        1,
        """id bigint PRIMARY KEY, user_id int NOT NULL REFERENCES users, forum_id int NOT NULL, editor_id int,
        slug text NOT NULL, title text NOT NULL, status text NOT NULL, score int NOT NULL, views int NOT NULL,
        is_pinned bool NOT NULL, tags text[] NOT NULL, meta jsonb NOT NULL, legacy_id text NOT NULL,
        created_at timestamptz NOT NULL, edited_at timestamptz, deleted_at timestamptz""",
        f"""g, (g + 3) / 4, (g + 19) / 20, CASE WHEN g % 10 = 0 THEN g / 10 END, 'post-' || lpad(g::text, 4, '0'),
        {_WORD}, CASE WHEN g IN (33, 77, 150) THEN 'review' WHEN g % 5 = 0 THEN 'draft' ELSE 'published' END,
        g * 37 % 4001, g * 11 % 500, g IN (15, 55), ARRAY['tag-' || g / 3], jsonb_build_object('ref', g / 2),
        (g + 100000)::text, {_HOUR}, CASE WHEN g % 10 = 0 THEN {_HOUR} END, CASE WHEN g % 50 = 7 THEN {_HOUR} END""",
        (
            "(user_id)",
            "(forum_id, created_at DESC)",
            "(editor_id)",
            "(created_at)",
            "(edited_at)",
            "(score)",
            "(slug text_pattern_ops)",
            "((legacy_id::int))",
            "(((created_at AT TIME ZONE 'UTC')::date))",
            "USING gin (title gin_trgm_ops)",
            "USING gin (to_tsvector('simple', title))",
            "USING gin (tags)",
            "USING gin (meta jsonb_path_ops)",
        ),
    ),
    "comments": _Table(
        1.5,
        """id bigint PRIMARY KEY, post_id bigint NOT NULL, user_id int NOT NULL, parent_id bigint, body text NOT NULL,
        state text NOT NULL, score int NOT NULL, created_at timestamptz NOT NULL""",
        f"""g, (g + 2) / 3 * 2 - 1, (g + 5) / 6, CASE WHEN g % 3 <> 1 THEN g - 1 END, 'Comment ' || g,
        CASE WHEN g IN (9, 90, 190) THEN 'flagged' WHEN g % 4 = 0 THEN 'hidden' ELSE 'visible' END, g % 17, {_HOUR}""",
        ("(post_id, created_at)", "(user_id)", "(parent_id)", "(created_at)"),
    ),
    "votes": _Table(
        0.75,
        "user_id int, post_id bigint, value smallint NOT NULL, PRIMARY KEY (user_id, post_id)",
        "(g + 2) / 3, g - g % 2 + g % 2 * 3, CASE WHEN g % 7 = 0 THEN -1 ELSE 1 END",
        ("(post_id)",),
    ),
    "follows": _Table(
        0.5,
        "follower_id int, followee_id int, PRIMARY KEY (follower_id, followee_id)",
        "(g + 1) / 2, g / 2 + 2 + g % 2 * 5",
        ("(followee_id)",),
    ),
    "notifications": _Table(
        0.5,
        """id bigint PRIMARY KEY, user_id int NOT NULL, post_id bigint, kind text NOT NULL, read_at timestamptz,
        created_at timestamptz NOT NULL""",
        f"""g, (g + 1) / 2, CASE WHEN g % 4 <> 0 THEN g END,
        CASE WHEN g IN (12, 24) THEN 'warning' WHEN g % 3 = 0 THEN 'mention' ELSE 'reply' END,
        CASE WHEN g % 5 <> 0 THEN {_HOUR} END, {_HOUR}""",
        ("(user_id, id DESC)", "(post_id)", "(user_id) WHERE read_at IS NULL"),
    ),
    "sessions": _Table(
        0.25,
        """token uuid PRIMARY KEY, user_id int, address inet NOT NULL, data jsonb NOT NULL, valid tstzrange NOT NULL,
        expires_at timestamp NOT NULL""",
        f"""md5(g::text)::uuid, nullif(g, g / 8 * 8), inet '10.0.0.0' + g, jsonb_build_object('device', 'device-' || g),
        tstzrange({_HOUR}, {_HOUR} + interval '3 hours'), {_HOUR}""",
        ("(user_id)", "(address)", "(expires_at)", "((data ->> 'device'))", "USING gist (valid)"),
    ),
    "jobs": _Table(
        0.25,
        """id bigint PRIMARY KEY, queue text NOT NULL, state text NOT NULL, priority int NOT NULL, post_id bigint,
        cost numeric NOT NULL, run_at timestamptz NOT NULL, locked_by text""",
        f"""g, 'queue-' || g % 4, CASE WHEN g > n - 24 THEN 'waiting' WHEN g % 20 = 0 THEN 'failed' ELSE 'done' END,
        g % 3, g, g / 4.0, {_HOUR}, CASE WHEN g > n - 4 THEN 'worker-1' END""",
        ("(queue, priority DESC, run_at) WHERE state = 'waiting'", "(state, run_at)", "(cost)", "(locked_by)"),
    ),
    "events": _Table(
        0.5,
        "id bigint, user_id int NOT NULL, kind text NOT NULL, created_at timestamptz, PRIMARY KEY (created_at, id)",
        f"g, (g + 1) / 2, CASE WHEN g % 4 = 0 THEN 'login' ELSE 'view' END, {_HOUR}",
        ("(user_id, created_at)", "(id)"),
    ),
}
_PARTITIONS = (
    "CREATE TABLE events_old PARTITION OF events FOR VALUES FROM (MINVALUE) TO ('2024-11-15')",
    "CREATE TABLE events_middle PARTITION OF events FOR VALUES FROM ('2024-11-15') TO ('2024-12-15')",
    "CREATE TABLE events_new PARTITION OF events FOR VALUES FROM ('2024-12-15') TO (MAXVALUE)",
)
_VIEWS = (
    "CREATE VIEW live_posts AS SELECT * FROM posts WHERE deleted_at IS NULL AND status = 'published'",
    """CREATE VIEW post_cards AS SELECT p.id, p.user_id, p.title, p.created_at, u.name AS author, f.slug AS forum,
        e.name::text AS editor FROM posts p JOIN users u ON u.id = p.user_id JOIN forums f ON f.id = p.forum_id
        LEFT JOIN users e ON e.id = p.editor_id""",
    "CREATE VIEW user_totals AS SELECT user_id, count(*) AS posts, sum(score) AS score FROM posts GROUP BY user_id",
    """CREATE VIEW activity AS SELECT 'post' AS kind, id, user_id, created_at FROM posts
        UNION ALL SELECT 'comment', id, user_id, created_at FROM comments""",
)


def _statements(posts: int) -> tuple[str, ...]:
    tables = [
        f"CREATE TABLE {name} ({table.columns})" + " PARTITION BY RANGE (created_at)" * (name == "events")
        for name, table in _TABLES.items()
    ]
    rows = [
        f"INSERT INTO {name} SELECT {values} FROM (VALUES ({round(share * posts)})) size (n), generate_series(1, n) g"
        for name, (share, _, values, _) in _TABLES.items()
    ]
    indexes = [f"CREATE INDEX ON {name} {index}" for name, table in _TABLES.items() for index in table.indexes]
    extension = "CREATE EXTENSION IF NOT EXISTS pg_trgm SCHEMA public"
    return extension, *tables, *_PARTITIONS, *rows, *indexes, *_VIEWS, f"ANALYZE {', '.join(_TABLES)}"


FORUM = Data(
    _statements(POSTS // 4), _statements(POSTS), ("posts", "posts", "comments", "comments", "users", "notifications")
)


def _digest(number: int) -> str:
    return md5(str(number).encode(), usedforsecurity=False).hexdigest()


def _word(number: int) -> str:
    """The name of that user, and the title of that post."""
    return _digest(number)[:6].translate(str.maketrans("0123456789", "ghijklmnop"))


def _ago(hours: int) -> datetime:
    return _END - timedelta(hours=hours)


def _one_of(*values: object) -> Callable[[int], object]:
    return lambda number: values[number % len(values)]


NUMBERS = range(10, 50)
"""Every table has rows with these numbers. A value is made from one of them."""
VALUES: dict[str, tuple[str, Callable[[int], object]]] = {
    "user": ("int4", lambda n: n),
    "other": ("int4", lambda n: n + 2),
    "post": ("int8", lambda n: 2 * n + 1),
    "last": ("int8", lambda n: POSTS - n),
    "comment": ("int8", lambda n: n),
    "forum": ("int4", lambda n: n),
    "n": ("int4", lambda n: n),
    "high": ("int4", lambda n: POSTS - n),
    "page": ("int8", _one_of(10, 20, 25)),
    "amount": ("numeric", lambda n: n / 4),
    "users": ("int4[]", lambda n: f"{{{n},{n + 7},{n + 30}}}"),
    "posts": ("int8[]", lambda n: f"{{{n},{n + 1},{n + 50},{n + 90}}}"),
    "word": ("text", _word),
    "infix": ("text", lambda n: f"%{_word(n)[1:]}%"),
    "email": ("text", lambda n: f"user{n}@example.test"),
    "slug": ("text", lambda n: f"post-{n:04}"),
    "prefix": ("text", lambda n: f"post-{n:03}%"),
    "section": ("text", lambda n: f"forum-{n}"),
    "tag": ("text", lambda n: f"tag-{n}"),
    "device": ("text", lambda n: f"device-{n}"),
    "queue": ("text", lambda n: f"queue-{n % 4}"),
    "country": ("bpchar", lambda n: f"{chr(65 + n % 20)}X"),
    "status": ("text", _one_of("published", "draft", "review")),
    "state": ("text", _one_of("visible", "hidden", "flagged")),
    "role": ("text", _one_of("member", "moderator", "admin")),
    "kind": ("text", _one_of("reply", "mention", "warning")),
    "flag": ("bool", _one_of("true", "false")),
    "legacy": ("int4", lambda n: n + 100_000),
    "ref": ("jsonb", lambda n: f'{{"ref": {n}}}'),
    "team": ("jsonb", lambda n: f'{{"team": {n}}}'),
    "token": ("uuid", _digest),
    "network": ("inet", lambda n: f"10.0.0.{n // 4 * 4}/30"),
    "recent": ("timestamptz", _ago),
    "moment": ("timestamptz", lambda n: _ago(n + 100)),
    "early": ("timestamptz", lambda n: _ago(POSTS - n)),
    "day": ("date", lambda n: _ago(5 * n).date()),
}
"""By name: the type, and the value for a number."""
_NAME = re.compile(rf"(?<![:\w]):({'|'.join(VALUES)})\b(\??)")


def probe(text: str, dice: Dice) -> Probe:
    """A statement with three sets of values, as parameters or as literals. Of the states, each set has another."""
    bound, start = dice.chance(50), dice.choice(NUMBERS)
    marks = dict(_NAME.findall(text))
    is_query = re.search(r"\b(INSERT|DELETE|MERGE|SET)\b", text) is None
    runs = []
    for place in range(3):
        number = NUMBERS[0] + (start + 13 * place) % 39
        values: dict[str, str | None] = {name: str(VALUES[name][1](number)) for name in marks}
        for name, optional in marks.items():
            if dice.chance(50 if optional else 10 * (is_query and place == 2)) and name != "page":
                values[name] = None
        runs.append(_filled(text, values, bound=bound))
    first, *again = dict.fromkeys(runs)
    return Probe(first, again=tuple(again))


def _filled(text: str, values: dict[str, str | None], *, bound: bool) -> Filled:
    if not bound:
        return Filled(_NAME.sub(lambda name: _literal(VALUES[name[1]][0], values[name[1]]), text))
    names = list(values)
    text = _NAME.sub(lambda name: f"${names.index(name[1]) + 1}", text)
    return Filled(text, tuple(VALUES[name][0] for name in names), tuple(values.values()))


def _literal(type_: str, value: str | None) -> str:
    if value is not None and type_ in ("int4", "int8", "numeric", "bool"):
        return value
    return quoted(value) if value is not None and type_ == "text" else f"{quoted(value)}::{type_}"
