"""The stemmers in Python give the lexemes of those in C, which PostgreSQL 15 has and which stored data came from."""

import hashlib
import random
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module

import pytest

from shardforge.sql.functions.textsearch.stemmers import LANGUAGES, stemmer
from tests.refusals import fails_with


def words(language, count):
    """Short words of the language's own endings, after letters of one to four bytes."""
    algorithm = getattr(import_module(f"snowballstemmer.{language}_stemmer"), f"{language.title()}Stemmer")
    endings = sorted(
        {one.s for table in vars(algorithm).values() if isinstance(table, list) for one in table if hasattr(one, "s")}
    )
    alphabets, rng = (sorted(set("".join(endings))), "aeiyèéçж中𐐨"), random.Random(language)
    return [
        "".join(
            [rng.choice(rng.choice(alphabets)) for _ in range(rng.randint(1, 4))]
            + rng.choices(endings, k=rng.randrange(3))
        )
        for _ in range(count)
    ]


@pytest.mark.parametrize(
    ("count", "in_c"), [(40, "10b6e182c52ca857"), pytest.param(10_000, "4feffa019d4d594c", marks=pytest.mark.slow)]
)
def test_each_language_and_its_codes_stem_as_in_c(count, in_c):
    """The digests are those of PyStemmer 2.2.0.3's stems. That release has no wheel for this Python."""
    stems = hashlib.sha256()
    for language, codes in LANGUAGES.items():
        sample = words(language, count)
        for name in (language, *codes.split()):
            some = sample if name == language else sample[:40]
            stems.update(" ".join([name, *map(stemmer(name), some)]).encode())
    assert stems.hexdigest().startswith(in_c)


def test_dutch_counts_the_start_of_a_word_in_bytes():
    assert list(map(stemmer("dutch"), ["ère", "ene", "één", "açe", "èíe", "yçe"])) == [
        "èr",
        "ene",
        "een",
        "aç",
        "èi",
        "yçe",
    ]


def test_threads_may_share_a_stemmer():
    stem, sample = stemmer("english"), words("english", 1000)
    with ThreadPoolExecutor(3) as threads:
        found = list(threads.map(lambda _: list(map(stem, sample)), range(3)))
    assert found == [list(map(stem, sample))] * 3


@pytest.mark.parametrize("name", ["", "base", "en eng", "../english"])
def test_other_names_are_no_languages(name):
    with fails_with("42704"):
        stemmer(name)
