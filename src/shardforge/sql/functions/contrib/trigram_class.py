"""The operator classes of pg_trgm, whose terms are the trigrams of a text.

Source: PostgreSQL 15, contrib/pg_trgm/trgm_gin.c.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from functools import lru_cache
from itertools import product
from typing import Any, Final

from shardforge.encoding.letters import lower
from shardforge.sql.catalog.indexes import TRIGRAM_CLASSES
from shardforge.sql.functions.contrib import pg_trgm
from shardforge.sql.opclasses.base import Distance, IndexedType, Operator, QueryBuilder, SharedTerms, operator_class
from shardforge.sql.opclasses.queries import KeyQuery, Some, Term, either, every
from shardforge.sql.opclasses.terms import Terms, all_terms

_DISTANCES: Final = {
    "similarity_dist": (0, 1),
    "word_similarity_dist_commutator_op": (0,),
    "strict_word_similarity_dist_commutator_op": (0,),
    "word_similarity_dist_op": (1,),
    "strict_word_similarity_dist_op": (1,),
}
"""The distance functions, each with the sides on which an indexed text can be."""


class _Trigrams(Terms):
    def distance(self, operator: Operator) -> Distance | None:
        return SharedTerms() if operator.side in _DISTANCES.get(operator.function, ()) else None


@lru_cache(maxsize=1 << 15)
def _word_terms(word: str) -> tuple[bytes, ...]:
    return tuple(piece.encode() for piece in pg_trgm.pieces_of(word))


@operator_class(*TRIGRAM_CLASSES)
def _trigrams(column: IndexedType) -> Terms:
    former = column.has_older_keys

    def terms(text: str) -> Iterable[bytes]:
        return {term for word in pg_trgm.words_of(text, former=former) for term in _word_terms(word)}

    def fixed_pieces(pattern: str) -> list[str]:
        """Return the trigrams of a LIKE pattern's literal parts, which every match must contain."""
        found: set[str] = set()
        for word, begins, ends in pg_trgm.fixed_words(pattern, former=former):
            padded = f"{'  ' * begins}{word}{' ' * ends}"
            found.update(padded[at : at + 3] for at in range(len(padded) - 2))
        return sorted(found)

    def like(_context: Any, pattern: str) -> KeyQuery:
        return every(Term(piece.encode()) for piece in fixed_pieces(pattern))

    def like_with_dotted_i(_context: Any, pattern: str) -> KeyQuery:
        """Handle ILIKE for the old term format, which preserves U+0130 although ILIKE treats it as i."""
        spellings = (product(*("i\u0130" if c == "i" else c for c in piece)) for piece in fixed_pieces(lower(pattern)))
        return every(either(Term("".join(spelling).encode()) for spelling in same) for same in spellings)

    ilike = like_with_dotted_i if former else like

    def regex(*, any_case: bool) -> QueryBuilder:
        def ask(context: Any, source: str) -> KeyQuery:
            patterns, question = pg_trgm.like_patterns(source, any_case=any_case), ilike if any_case else like
            return None if patterns is None else either([question(context, pattern) for pattern in patterns])

        return ask

    def alike(setting: str) -> QueryBuilder:
        def ask(context: Any, text: str) -> KeyQuery:
            pieces = tuple(Term(term) for term in sorted(terms(text)))
            limit = pg_trgm.limit(context.eval, setting)
            if not pieces or not limit:  # a limit of 0 admits texts that share no trigram
                return None
            return Some(max(math.ceil(limit * len(pieces) - 1e-6), 1), pieces)

        return ask

    patterns = {"texticlike": ilike, "textregexeq": regex(any_case=False), "texticregexeq": regex(any_case=True)}
    return _Trigrams(
        terms,
        {
            **{(name + ctype, 0): ask for name, ask in patterns.items() for ctype in ("", "_ascii")},
            ("textlike", 0): like,
            ("texteq", 0): all_terms(terms),
            ("texteq", 1): all_terms(terms),
            ("similarity_op", 0): alike("pg_trgm.similarity_threshold"),
            ("similarity_op", 1): alike("pg_trgm.similarity_threshold"),
            ("word_similarity_commutator_op", 0): alike("pg_trgm.word_similarity_threshold"),
            ("word_similarity_op", 1): alike("pg_trgm.word_similarity_threshold"),
            ("strict_word_similarity_commutator_op", 0): alike("pg_trgm.strict_word_similarity_threshold"),
            ("strict_word_similarity_op", 1): alike("pg_trgm.strict_word_similarity_threshold"),
        },
        exclusion_operators=("=", "%"),
    )
