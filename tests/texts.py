"""Random texts like people's, in ten scripts, with numbers and punctuation among the words."""

from __future__ import annotations

import random

SCRIPTS = {
    "Latin": "van der Berg de la Cruz O'Neil Ärger élan Élan e\u0301lan Zoë an Ann anne-marie St. straße Øre Łódź Mc"
    " Mac Nguyễn col·legi İzmir œuvre a b ab A-B report final",
    "Cyrillic": "Москва москва ёж еж Ёлка йод и\u0306од иод Київ Иван Иванов Санкт-Петербург ђак",
    "Greek": "αλφα άλφα Άλφα Αθήνα οδός ΟΔΟΣ ψυχή Ωμέγα προϊόν",
    "Arabic": "محمد مُحَمَّد أحمد احمد القاهرة آمنة علي على مدرسة ١٢",
    "Hebrew": "שלום שָׁלוֹם ירושלים תל־אביב מלך מלכה דוד",
    "Devanagari": "दिल्ली हिंदी हिन्दी भारत क़लम कलम राम रमा श्री",
    "Thai": "กรุงเทพ เชียงใหม่ ไก่ ไข่ แม่ น้ำ เก่า เก้า กา โรงเรียน",
    "Han": "東京 北京 京都 东 王 李 山田 中 中国 𠮷田",
    "Kana": "さくら サクラ ｻｸﾗ はし ばし パン コーヒー きって きつて",
    "Hangul": "서울 부산 김 이 박 김민준 대한민국 가나",
}  # fmt: skip
_OTHERS = "10 2 v1.2 _x (copy) #1 user@example.org 2024 🙂".split()


def texts(count: int, seed: int = 1) -> list[str]:
    """So many different texts. Most words of a text are of one script, and some are made up from its letters."""
    rng, scripts = random.Random(seed), [words.split() for words in SCRIPTS.values()]
    found: dict[str, None] = {}
    while len(found) < count:
        own = rng.choice(scripts)
        invented = ["".join(rng.choices("".join(own), k=rng.randint(1, 6)))]
        sources = rng.choices((own, invented, _OTHERS, rng.choice(scripts)), (6, 2, 1, 1), k=rng.randint(1, 3))
        found[rng.choice((" ", " ", " ", ", ", "-", "")).join(map(rng.choice, sources))] = None
    return list(found)
