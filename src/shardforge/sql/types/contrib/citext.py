"""citext, the case-insensitive text type. Source: PostgreSQL 15, contrib/citext."""

from __future__ import annotations

from shardforge.encoding.letters import lower
from shardforge.encoding.storedtypes import StoredForm
from shardforge.sql.types import oids
from shardforge.sql.types.base import Codec, plain
from shardforge.sql.types.encodings import text_receiver, text_sender
from shardforge.sql.types.strings import same

CODECS = (
    Codec(
        oids.CITEXT,
        plain(same),
        plain(same),
        text_receiver,
        text_sender,
        sort_key=lower,
        stored=StoredForm("citext"),
        bulk=lambda texts, _typmod: texts,
    ),
)
