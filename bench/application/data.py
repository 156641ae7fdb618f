"""The application's rows, made from a seed. A few sites, people, repositories and rooms have most of them."""

from __future__ import annotations

import itertools
import json
from collections import Counter, defaultdict, namedtuple
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from random import Random
from typing import Any
from uuid import UUID

NEW_YEAR = datetime(2025, 1, 1, tzinfo=UTC)
YEAR = timedelta(days=365)
LANGUAGES = ("en", "de", "fr", "es", "ja", "pt")
WORDS = [first + second for first in "ba ce di fo gu ha ke li mo nu pa re si to vu".split() for second in
         "lan mer nis por qua ril sun tev wix zor bel cam dun fen gor hil jas kip lom nat".split()]  # fmt: skip
PAGE_TYPE, SNIPPET_TYPE = 1, 2
"""Values of `revision.content_type_id`."""

Page = namedtuple(
    "Page", "id site_id path depth title slug live in_menu locale_id translation_key owner_id published_at deleted_at"
)
Ticket = namedtuple(
    "Ticket",
    "site_id id repository_id number title body state priority author_id parent_id keywords"
    " created_at updated_at deleted_at",
)
Booking = namedtuple("Booking", "id room_id person_id starts_at ends_at status price")


class Zipf[T]:
    """Draws the n-th item with a weight of 1 / n."""

    def __init__(self, random: Random, items: Sequence[T]) -> None:
        self._random = random
        self.items = items
        self._weights = list(itertools.accumulate(1 / rank for rank in range(1, len(items) + 1)))

    def draw(self) -> T:
        """One item."""
        return self._random.choices(self.items, cum_weights=self._weights)[0]


class Data:
    """`tables` has the rows of each table: some 410,000 at scale 1."""

    def __init__(self, scale: float, seed: int = 1) -> None:
        self._scale = scale
        self._random = Random(seed)
        self.tables: dict[str, list[Any]] = defaultdict(list)
        self._words = Zipf(self._random, WORDS)
        self._sites = Zipf(self._random, range(1, self._count(100) + 1))
        self._people = Zipf(self._random, [self._uuid() for _ in range(self._count(8000))])
        self._add_sites_and_people()
        self._add_pages()
        self._add_page_details()
        self._add_tickets()
        self._add_bookings()

    def _count(self, at_scale_1: int) -> int:
        return max(4, round(at_scale_1 * self._scale))

    def _uuid(self) -> UUID:
        return UUID(int=self._random.getrandbits(128), version=4)

    def _chance(self, share: float) -> bool:
        return self._random.random() < share

    def _text(self, words: int) -> str:
        return " ".join(self._random.choices(WORDS, k=words))

    def _times(self, at_scale_1: int) -> list[datetime]:
        """Distinct times that rise through the year, as ids do."""
        seconds = self._random.sample(range(int(YEAR.total_seconds())), self._count(at_scale_1))
        return [NEW_YEAR + timedelta(seconds=second) for second in sorted(seconds)]

    def _add(self, table: str, *values: object) -> None:
        """Add a row under the table's next id."""
        self.tables[table].append((len(self.tables[table]) + 1, *values))

    def _add_sites_and_people(self) -> None:
        for code in LANGUAGES:
            self._add("locale", code)
        for site in self._sites.items:
            self._add("site", f"site{site}.example", "free" if site % 5 else "business", NEW_YEAR)
            for name in ("editors", "moderators", "writers", "guests"):
                self._add("team", site, name)
            for word in WORDS[:15]:
                self._add("label", site, word)
        for number, person in enumerate(self._people.items):
            login = NEW_YEAR + YEAR * self._random.random() if self._chance(0.8) else None
            preferences = json.dumps({"language": self._random.choice(LANGUAGES), "digest": self._chance(0.1)})
            row = (person, f"person{number}@mail.example", self._text(2), self._chance(0.95), login, preferences)
            self.tables["person"].append(row)
            for team in sorted({4 * self._sites.draw() - self._random.randrange(4) for _ in range(2)}):
                self._add("team_member", team, person)

    def _add_pages(self) -> None:
        parents: dict[int, list[str]] = {}
        children: Counter[str] = Counter()
        key, locale = self._uuid(), 1
        for number, at in enumerate(self._times(30_000), 1):
            site = number if number in self._sites.items else self._sites.draw()
            if site in parents:
                parent = parents[site][int(len(parents[site]) * self._random.random() ** 3)]  # old pages have the most
                children[parent] += 1
                path = f"{parent}{children[parent]:04X}"
            else:
                path, parents[site] = f"{site:04X}", []
            if not parents[site] or (len(path) < 20 and self._chance(0.1)):
                parents[site].append(path)
            key, locale = (key, locale + 1) if locale < len(LANGUAGES) and self._chance(0.3) else (self._uuid(), 1)
            live, title = self._chance(0.85), self._text(4)
            slug = "index" if self._chance(0.03) else f"{title.split()[0]}-{number}"
            owner, deleted = self._people.draw(), at if self._chance(0.03) else None
            place = (number, site, path, len(path) // 4)
            page = Page(*place, title, slug, live, self._chance(0.1), locale, key, owner, at if live else None, deleted)
            self.tables["page"].append(page)

    def _add_page_details(self) -> None:
        pages: list[Page] = self.tables["page"]
        labels = Zipf(self._random, range(15))
        for page in pages:
            if self._chance(0.6):
                body = json.dumps([{"type": kind, "value": self._text(8)} for kind in ("heading", "paragraph")])
                self.tables["article"].append((page.id, self._text(12), body, self._random.randint(1, 20)))
            for label in sorted({labels.draw() for _ in range(self._random.randrange(4))}):
                self._add("page_label", page.id, 15 * page.site_id - label)
            if page.depth == 1 or (page.depth == 2 and self._chance(0.2)):
                action = self._random.choice(("add", "change", "publish"))
                self._add("page_permission", 4 * page.site_id - self._random.randrange(4), page.id, action)
        edited = Zipf(self._random, self._random.sample(pages, len(pages)))
        for at in self._times(50_000):
            page = edited.draw() if self._chance(0.3) else self._random.choice(pages)
            kind = PAGE_TYPE if self._chance(0.95) else SNIPPET_TYPE
            go_live = at + timedelta(days=7) if self._chance(0.002) else None
            content = json.dumps({"title": page.title, "slug": page.slug, "intro": self._text(10)})
            self._add("revision", kind, str(page.id), self._people.draw(), at, go_live, content)
        actions = Zipf(self._random, ("edit", "publish", "create", "move", "lock", "delete"))
        for at in self._times(50_000):
            page = self._random.choice(pages)
            details = json.dumps({"title": page.title, "source": "api" if self._chance(0.1) else "admin"})
            self._add("audit", at, page.site_id, self._people.draw(), actions.draw(), page.id, details)

    def _add_tickets(self) -> None:
        ids: Counter[tuple[object, ...]] = Counter()

        def next_id(*counter: object) -> int:
            ids[counter] += 1
            return ids[counter]

        sites = [self._sites.draw() for _ in range(self._count(1000))]
        repositories = Zipf(self._random, [(site, next_id("repository", site)) for site in sites])
        times = [at.replace(tzinfo=None) for at in self._times(40_000)]
        for place, at in enumerate(times):
            site, repository = repositories.draw()
            ticket, number = next_id("ticket", site), next_id("number", site, repository)
            state = "open" if self._chance(0.6 if place > 0.9 * len(times) else 0.07) else "closed"
            parent = self._random.randrange(max(1, ticket - 20), ticket) if ticket > 1 and self._chance(0.2) else None
            keywords = sorted({self._words.draw() for _ in range(self._random.randrange(3))})
            updated = at + timedelta(days=self._random.expovariate(0.2))
            texts = (self._text(5), self._text(20))
            details = (state, self._random.randrange(4), self._people.draw(), parent, keywords)
            deleted = updated if self._chance(0.02) else None
            self.tables["ticket"].append(
                Ticket(site, ticket, repository, number, *texts, *details, at, updated, deleted)
            )
            for person in sorted({self._people.draw() for _ in range(self._random.choice((0, 0, 1, 2)))}):
                self.tables["assignment"].append((site, ticket, person))
            for _ in range(min(300, int(self._random.paretovariate(1.4)) - self._chance(0.9))):
                written = at + timedelta(days=self._random.expovariate(0.5))
                row = (site, next_id("note", site), ticket, self._people.draw(), self._text(12), written)
                self.tables["note"].append(row)
        for site, repository in repositories.items:
            name, count = f"{self._words.draw().title()}-{repository}", ids["number", site, repository]
            row = (site, repository, name, self._chance(0.3), self._people.draw(), count, self._random.choice(times))
            self.tables["repository"].append(row)
        watches = {(self._people.draw(), *repositories.draw()) for _ in range(self._count(10_000))}
        self.tables["watch"] = sorted(watches)

    def _add_bookings(self) -> None:
        rooms = Zipf(self._random, [self._uuid() for _ in range(self._count(400))])
        for room in rooms.items:
            self.tables["room"].append((room, self._sites.draw(), self._text(2), self._random.choice((2, 4, 8, 30))))
        for at in self._times(35_000):
            hours = self._random.randint(1, 4)
            status = self._random.choices(("held", "confirmed", "cancelled"), (1, 180, 19))[0]
            booking = (self._uuid(), rooms.draw(), self._people.draw(), at, at + timedelta(hours=hours), status)
            self.tables["booking"].append(Booking(*booking, f"{hours * 12.5:.2f}"))
