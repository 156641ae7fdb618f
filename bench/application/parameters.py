"""The values that one visit of the application puts into its queries."""

from __future__ import annotations

from datetime import timedelta
from random import Random
from typing import Any

from bench.application.data import WORDS, Booking, Data, Page, Ticket
from bench.templates import Repeated, listed


def visit(data: Data, seed: int) -> dict[str, Any]:
    """Parameters by name. They come from rows drawn at random, so a large site is visited as often as it is large."""
    random, tables = Random(seed), data.tables
    page: Page = random.choice([page for page in tables["page"] if page.depth > 2])
    pages: list[Page] = random.sample(tables["page"], min(500, len(tables["page"])))
    ticket: Ticket = random.choice(tables["ticket"])
    tickets = [other for other in tables["ticket"] if other.site_id == ticket.site_id][-30:]
    booking: Booking = random.choice(tables["booking"])
    day = booking.starts_at.replace(hour=0, minute=0, second=0)
    return {
        "site": page.site_id,
        "hostname": f"site{page.site_id}.example",
        "person": random.choice(tables["note"])[3],
        "email": random.choice(tables["person"])[1].title(),
        "word": random.choice(WORDS[:40]),
        "label": random.choice(WORDS[:15]),
        "page": page.id,
        "page_as_text": str(page.id),
        "slug": page.slug,
        "depth": page.depth,
        "path": page.path,
        "below_parent": page.path[:-4] + "%",
        "below_section": page.path[:8] + "%",
        "ancestors": listed(page.path[:end] for end in range(4, len(page.path), 4)),
        "translation_key": page.translation_key,
        "pages": listed(other.id for other in pages[:25]),
        "pages_as_text": listed(str(other.id) for other in pages[:25]),
        "many_pages": listed(other.id for other in pages),
        "new_titles": Repeated("WHEN id = {} THEN {}", [(other.id, other.title[::-1]) for other in pages[:25]], " "),
        "ticket_site": ticket.site_id,
        "repository": ticket.repository_id,
        "ticket": ticket.id,
        "number": ticket.number,
        "updated_at": ticket.updated_at,
        "tickets": [other.id for other in tickets],
        "ticket_keys": Repeated("(site_id = {} AND ticket_id = {})", [other[:2] for other in tickets], " OR "),
        "new_watches": Repeated("({}, {}, {})", [(page.owner_id, *row[:2]) for row in tables["repository"][:20]], ", "),
        "booking": booking.id,
        "room": booking.room_id,
        "rooms": listed(room[0] for room in random.sample(tables["room"], 4)),
        "day": day,
        "next_day": day + timedelta(days=1),
        "next_week": day + timedelta(days=7),
        "new_id": 10_000_000 + seed,
    }
