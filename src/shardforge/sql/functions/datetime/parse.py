"""to_date and to_timestamp, which parse text according to a template.

Parsing has two steps. `_Reader` walks the template and the text together and collects the raw field values. `Reading`
then combines them into a date, a time and a zone offset, and checks their ranges.

Unless the template has the FX (fixed format) modifier, matching is lenient, as in PostgreSQL 12 and later: a separator
or space in the template matches at most one separator or space in the text, spaces around fields are skipped, and a
literal matches any character.

Source: PostgreSQL 15, section 9.8, and DCH_from_char and do_to_timestamp of src/backend/utils/adt/formatting.c.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.datetime.arithmetic import zone_of
from shardforge.sql.functions.datetime.template import (
    DAYS,
    DIGIT_FIELDS,
    MONTHS,
    ROMAN,
    NodeKind,
    TemplateNode,
    is_separator,
    parse_template,
)
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.base import reported_version
from shardforge.sql.types.datetime.calendar import (
    END_DATE,
    END_TIMESTAMP,
    MIN_DATE,
    MIN_TIMESTAMP,
    USECS_PER_DAY,
    USECS_PER_SECOND,
    date_of_julian,
    days_of,
    is_valid_julian,
    iso_week_monday,
    month_days,
)
from shardforge.sql.types.datetime.text import apply_precision
from shardforge.sql.types.datetime.timezone import abbreviation_offset, dynamic_offset_of_local
from shardforge.sql.types.datetime.tokens import Problem, refusal
from shardforge.sql.types.tokens import TokenPattern

_SPACE = " \t\n\r\f\v"
_INTEGER = TokenPattern(r"\s*+[+-]?\d+", re.ASCII)
_YEAR_WITH_COMMA = TokenPattern(r"\s*+([+-]?\d{1,4000}),([+-]?\d{1,3})", re.ASCII)
_LETTERS = re.compile("[A-Za-z]{1,10}")
_ZONES_SINCE = 17
"""The first PostgreSQL version that parses TZ and OF."""
_DIGITS_MAX = 4000
"""Python refuses to convert much longer digit strings to int."""
_HINT = 'If your source string is not fixed-width, try using the "FM" modifier.'
_SIMPLE = {
    "HH24": "hh",
    "HH12": "hh",
    "HH": "hh",
    "MI": "mi",
    "SS": "ss",
    "SSSS": "ssss",
    "SSSSS": "ssss",
    "MM": "mm",
    "DDD": "ddd",
    "IDDD": "ddd",
    "DD": "dd",
    "D": "d",
    "WW": "ww",
    "IW": "ww",
    "CC": "cc",
    "W": "w",
    "J": "j",
}
_WIDTHS = {"HH24": 2, "HH12": 2, "HH": 2, "IDDD": 3, "D": 1, "ID": 1}
_ISO = frozenset(("IDDD", "ID", "IW", "IYYY", "IYY", "IY", "I"))
_GREGORIAN = frozenset(["DDD", "DD", "D", "MM", "MONTH", "MON", "RM", "WW", "W", "YYYY", "YYY", "YY", "Y", "Y,YYY"])
_YEARS = {"YYYY": 4, "IYYY": 4, "YYY": 3, "IYY": 3, "YY": 2, "IY": 2, "Y": 1, "I": 1}


def _invalid(message: str, detail: str = "", hint: str = "") -> QueryError:
    return QueryError(message, "22007", detail=detail, hint=hint)


def _recent_year(year: int) -> int:
    """Expand a year of fewer than four digits to the matching year nearest to 2020."""
    if year < 70:
        return year + 2000
    if year < 100:
        return year + 1900
    if year < 520:
        return year + 2000
    return year + 1000 if year < 1000 else year


class _Reader:
    """Parses text into `values` according to a template. A repeated field must have the same value each time."""

    def __init__(self, text: str, template: str, *, standard: bool, reads_zones: bool) -> None:
        self.reads_zones = reads_zones
        self.text = text
        self.standard = standard
        self.nodes = parse_template(template)
        self.at = 0
        self.values: dict[str, int] = {}
        self.convention = ""
        self.twelve_hour = False
        self.zone_sign = 0
        self.abbreviation = ""
        self.skipped = 0
        """Characters skipped since the last field, minus those that the template accounts for."""

    def run(self) -> None:
        exact = self.standard
        for position, node in enumerate(each(self.nodes)):
            if self.at >= len(self.text):
                if self.standard:
                    raise _invalid("input string is too short for datetime format")
                break
            if not exact and (node.kind is NodeKind.FIELD or position == 0):
                self.skip_spaces()
            if node.kind is not NodeKind.FIELD:
                self.literal(node, exact)
                continue
            self.set_convention(node)
            if node.name == "FX":
                exact = True
            else:
                self.field(node, position)
            if not exact:
                self.skipped = 0
                self.skip_spaces()
        if self.standard:
            self.skip_spaces()
            if self.at < len(self.text):
                raise _invalid("trailing characters remain in input string after datetime format")

    def skip_spaces(self) -> None:
        while self.at < len(self.text) and self.text[self.at] in _SPACE:
            yield_point()
            self.at += 1
            self.skipped += 1

    def literal(self, node: TemplateNode, exact: bool) -> None:
        if self.standard and self.text[self.at] != node.text:
            kind = "character" if node.kind is NodeKind.CHARACTER else "separator"
            raise _invalid(f'unmatched format {kind} "{node.text}"')
        if exact:
            self.at += 1
        elif node.kind is NodeKind.CHARACTER:
            if self.skipped > 0:
                self.skipped -= 1
            else:
                self.at += 1
        else:
            self.skipped -= 1
            char = self.text[self.at : self.at + 1]
            if char and (char in _SPACE or is_separator(char)):
                self.at += 1
                self.skipped += 1

    def set_convention(self, node: TemplateNode) -> None:
        name = node.name
        mode = "iso" if name in _ISO else "gregorian" if name in _GREGORIAN else ""
        if mode and self.convention not in ("", mode):
            raise _invalid(
                "invalid combination of date conventions",
                hint="Do not mix Gregorian and ISO week date conventions in a formatting template.",
            )
        self.convention = mode or self.convention

    def put(self, name: str, value: int, node: TemplateNode) -> None:
        if self.values.get(name, 0) not in (0, value):
            raise _invalid(
                f'conflicting values for "{node.text}" field in formatting string',
                "This value contradicts a previous setting for the same field type.",
            )
        self.values[name] = value

    # Fields -----------------------------------------------------------------------------------

    def field(self, node: TemplateNode, position: int) -> None:
        name = node.name
        if name in ("A.M.", "P.M.", "AM", "PM"):
            words = ("A.M.", "P.M.") if "." in name else ("AM", "PM")
            self.put("pm", self.word(node, words), node)
            self.twelve_hour = True
        elif name in ("A.D.", "B.C.", "AD", "BC"):
            words = ("A.D.", "B.C.") if "." in name else ("AD", "BC")
            self.put("bc", self.word(node, words), node)
        elif name in ("MONTH", "MON"):
            names = MONTHS if name == "MONTH" else [month[:3] for month in MONTHS]
            self.put("mm", self.word(node, names) + 1, node)
        elif name in ("DAY", "DY"):
            names = DAYS if name == "DAY" else [day[:3] for day in DAYS]
            self.put("d", self.word(node, names) + 1, node)
        elif name == "RM":
            backward = ROMAN[::-1]
            self.put("mm", 12 - self.word(node, backward), node)
        elif name in ("TZ", "OF"):
            self.whole_zone(node, position)
        elif name in ("TZH", "TZM"):
            self.zone(node, position, name.lower())
        else:
            self.number(node, position)

    def whole_zone(self, node: TemplateNode, position: int) -> None:
        """Parse OF (an offset with optional minutes) or TZ (the longest matching abbreviation, or an offset)."""
        if not self.reads_zones:
            raise QueryError(f'formatting field "{node.text}" is only supported in to_char', "0A000")
        letters = _LETTERS.match(self.text, self.at) if node.name == "TZ" else None
        if letters is None:
            self.zone(node, position, "tzh")
            if self.text.startswith(":", self.at):
                self.at += 1
                self.put("tzm", self.integer(node, position, 2)[0], node)
            return
        starts = (letters[0][:length] for length in range(len(letters[0]), 0, -1))
        self.abbreviation = next((start for start in starts if abbreviation_offset(start) is not None), "")
        if not self.abbreviation:
            rest = self.text[self.at : self.at + sliced.SMALL]
            raise _invalid(f'invalid value "{rest}" for "{node.text}"', "Time zone abbreviation is not recognized.")
        self.at += len(self.abbreviation)
        self.zone_sign = 0

    def zone(self, node: TemplateNode, position: int, part: str) -> None:
        if part == "tzm":
            self.zone_sign = self.zone_sign or 1
        elif self.text[self.at] in "+- ":
            self.zone_sign = -1 if self.text[self.at] == "-" else 1
            self.at += 1
        else:
            swallowed = self.skipped > 0 and self.text[self.at - 1] == "-"
            self.zone_sign = -1 if swallowed else 1
        self.put(part, self.integer(node, position, 2)[0], node)

    def number(self, node: TemplateNode, position: int) -> None:
        name = node.name
        if name == "Y,YYY":
            self.year_with_comma(node)
        elif name in ("MS", "US") or name.startswith("FF"):
            width = {"MS": 3, "US": 6}.get(name) or int(name[2:])
            value, used = self.integer(node, position, width)
            scale = 3 if name == "MS" else 6
            key = "ms" if name == "MS" else "us"
            self.put(key, value, node)
            self.values[key] = value * 10 ** max(scale - used, 0)
            if name.startswith("FF"):
                self.values["precision"] = width
        elif name in _YEARS:
            value, used = self.integer(node, position, _YEARS[name])
            if _YEARS[name] < 4 and used < 4:
                value = _recent_year(value)
            self.put("year", value, node)
            self.values["year_digits"] = _YEARS[name]
        elif name == "Q":
            self.integer(node, position, 1)
        elif name == "ID":
            value, _ = self.integer(node, position, 1)
            self.put("d", 1 if value + 1 > 7 else value + 1, node)
        else:
            width = _WIDTHS.get(name, len(node.text))
            self.put(_SIMPLE[name], self.integer(node, position, width)[0], node)
            self.twelve_hour = self.twelve_hour or name in ("HH", "HH12")
        if node.ordinal:
            self.at += 2

    def year_with_comma(self, node: TemplateNode) -> None:
        match = _YEAR_WITH_COMMA.match(self.text, self.at)
        if match is None:
            raise _invalid('invalid input string for "Y,YYY"')
        self.put("year", int(match[1]) * 1000 + int(match[2]), node)
        self.values["year_digits"] = 4
        self.at = match.end()

    def ends_before_digits(self, position: int) -> bool:
        """Whether the field at `position` is not directly followed by digits, so that it can have any width."""
        if self.nodes[position].ordinal or position + 1 == len(self.nodes):
            return True
        following = self.nodes[position + 1]
        if following.kind is NodeKind.FIELD:
            return following.name not in DIGIT_FIELDS
        return not following.text.isdigit()

    def integer(self, node: TemplateNode, position: int, width: int) -> tuple[int, int]:
        """Parse an integer, and return it with the number of characters consumed."""
        while self.at < len(self.text) and self.text[self.at] in _SPACE:
            yield_point()
            self.at += 1
        start, field_text = self.at, self.text[self.at : self.at + width]
        if node.fill or self.ends_before_digits(position):
            match = _INTEGER.match(self.text, self.at)
            used = match.end() - start if match else 0
            digits = match[0] if match else ""
        else:
            if len(field_text) < width:
                raise _invalid(
                    f'source string too short for "{node.text}" formatting field',
                    f"Field requires {width} characters, but only {len(field_text)} remain.",
                    _HINT,
                )
            match = _INTEGER.match(field_text)
            digits, used = (match[0], match.end()) if match else ("", 0)
            if 0 < used < width:
                raise _invalid(
                    f'invalid value "{field_text}" for "{node.text}"',
                    f"Field requires {width} characters, but only {used} could be parsed.",
                    _HINT,
                )
        if not used:
            raise _invalid(f'invalid value "{field_text}" for "{node.text}"', "Value must be an integer.")
        self.at += used
        value = int(digits) if used <= _DIGITS_MAX else 2**31
        if not -(2**31) <= value < 2**31:
            raise QueryError(
                f'value for "{node.text}" in source string is out of range',
                "22008",
                detail="Value must be in the range -2147483648 to 2147483647.",
            )
        return value, used

    def word(self, node: TemplateNode, names: Sequence[str]) -> int:
        """Consume the first of `names` that comes next in the text, ignoring case, and return its index."""
        rest = self.text[self.at : self.at + max(map(len, names))].lower()
        for index, name in enumerate(names):
            if rest.startswith(name.lower()):
                self.at += len(name)
                return index
        copy = re.split(r"\s", self.text[self.at : self.at + sliced.SMALL], maxsplit=1)[0]
        raise _invalid(
            f'invalid value "{copy}" for "{node.text}"',
            "The given value did not match any of the allowed values for this field.",
        )


class Reading:
    """The result of parsing text with a template: a date, a time and an optional zone offset."""

    def __init__(self, text: str, template: str, *, standard: bool = False, reads_zones: bool = False) -> None:
        """Parse `text`. With `standard`, it must match the whole template exactly. Raises: 22007, 22008."""
        reader = _Reader(text, template, standard=standard, reads_zones=reads_zones)
        reader.run()
        self.text = text
        self.values = reader.values
        self.iso = reader.convention == "iso"
        self.year, self.month, self.day = 0, 1, 1
        self.known: set[str] = set()
        self._set_time(reader.twelve_hour)
        self._set_year()
        self._set_date()
        self._check()
        self.offset = self._zone_offset(reader.zone_sign)
        meant = abbreviation_offset(reader.abbreviation) if reader.abbreviation and self.offset is None else None
        if meant is not None:
            self.offset = (
                meant if isinstance(meant, int) else dynamic_offset_of_local(reader.abbreviation, meant, self.local())
            )

    def _get(self, name: str) -> int:
        return self.values.get(name, 0)

    def _set_time(self, twelve_hour: bool) -> None:
        minutes, self.second = divmod(self._get("ssss"), 60)
        self.hour, self.minute = divmod(minutes, 60)
        self.second = self._get("ss") or self.second
        self.minute = self._get("mi") or self.minute
        self.hour = self._get("hh") or self.hour
        if twelve_hour:
            if not 1 <= self.hour <= 12:
                raise _invalid(
                    f'hour "{self.hour}" is invalid for the 12-hour clock',
                    hint="Use the 24-hour clock, or give an hour between 1 and 12.",
                )
            if self._get("pm") and self.hour < 12:
                self.hour += 12
            elif not self._get("pm") and self.hour == 12:
                self.hour = 0
        self.micros = self._get("ms") * 1000 + self._get("us")

    def _set_year(self) -> None:
        year, century, bc = self._get("year"), self._get("cc"), bool(self._get("bc"))
        if bc:
            century = -century
        if year and century and self._get("year_digits") <= 2:
            year %= 100
            if year:
                year += (century - 1) * 100 if century >= 0 else 0
                if century < 0:
                    year = (century + 1) * 100 - year + 1
            else:
                year = century * 100 + (0 if century >= 0 else 1)
        elif year:
            year = -year if bc else year
            year += 1 if year < 0 else 0
        elif century:
            year = (century - 1) * 100 + 1 if century >= 0 else century * 100 + 1
        else:
            return
        self.year = year
        self.known.add("year")

    def _set_date(self) -> None:
        year_day, day = self._get("ddd"), self._get("dd")
        if self._get("j"):
            self._put_julian(self._get("j"))
        week = self._get("ww")
        if week and self.iso:
            monday = iso_week_monday(self.year) + (week - 1) * 7
            weekday = self._get("d")
            self._put_julian(monday + ((weekday - 2) % 7 if weekday else 0))
        elif week:
            year_day = (week - 1) * 7 + 1
        if self._get("w"):
            day = (self._get("w") - 1) * 7 + 1
        if day:
            self.day = day
            self.known.add("day")
        if self._get("mm"):
            self.month = self._get("mm")
            self.known.add("month")
        if year_day and (self.month <= 1 or self.day <= 1):
            self._put_year_day(year_day)

    def _put_julian(self, julian: int) -> None:
        self.year, self.month, self.day = date_of_julian(julian)
        self.known |= {"year", "month", "day"}

    def _put_year_day(self, year_day: int) -> None:
        if not self.year and not self._get("bc"):
            raise _invalid("cannot calculate day of year without year information")
        if self.iso:
            self._put_julian(iso_week_monday(self.year) + year_day - 1)
            return
        month, rest = 1, year_day
        while month <= 12 and rest > month_days(self.year, month):
            rest -= month_days(self.year, month)
            month += 1
        if self.month <= 1:
            self.month = month
        if self.day <= 1:
            self.day = rest
        self.known |= {"month", "day"}

    def _check(self) -> None:
        bad_month = "month" in self.known and not 1 <= self.month <= 12
        bad_day = "day" in self.known and not 1 <= self.day <= 31
        if (
            bad_month
            or bad_day
            or (self.known >= {"year", "month", "day"} and self.day > month_days(self.year, self.month))
            or not 0 <= self.hour < 24
            or not 0 <= self.minute < 60
            or not 0 <= self.second < 60
            or not 0 <= self.micros < USECS_PER_SECOND
        ):
            raise refusal(Problem.FIELD_OVERFLOW, self.text, "timestamp")

    def _zone_offset(self, sign: int) -> int | None:
        if not sign:
            return None
        hours, minutes = self._get("tzh"), self._get("tzm")
        if not 0 <= hours <= 15 or not 0 <= minutes < 60:
            raise refusal(Problem.ZONE_OVERFLOW, self.text, "timestamp")
        return sign * (hours * 3600 + minutes * 60)

    def days(self) -> int:
        """The date, in days since 2000."""
        return days_of(self.year, self.month, self.day)

    def local(self) -> int:
        """The date and time, in microseconds since 2000."""
        seconds = (self.hour * 60 + self.minute) * 60 + self.second
        return self.days() * USECS_PER_DAY + seconds * USECS_PER_SECOND + self.micros


def _read(ctx: EvalContext, text: str, template: str) -> Reading:
    return Reading(text, template, reads_zones=reported_version(ctx.settings) >= _ZONES_SINCE)


@implements("to_date", context=True)
def to_date(ctx: EvalContext, text: str, template: str) -> int:
    """Parse a date according to a template."""
    found = _read(ctx, text, template)
    days = found.days()
    if not is_valid_julian(found.year, found.month) or not MIN_DATE <= days < END_DATE:
        raise QueryError(f'date out of range: "{text}"', "22008")
    return days


@implements("to_timestamp", context=True)
def to_timestamp(ctx: EvalContext, text: str, template: str) -> int:
    """Parse a timestamptz according to a template, in the session's zone unless the text has an offset."""
    found = _read(ctx, text, template)
    local = found.local()
    offset = found.offset
    if offset is None:
        offset = zone_of(ctx).offset_of_local(local)
    value = local - offset * USECS_PER_SECOND
    value = apply_precision(found.values.get("precision", 6), value)
    if not is_valid_julian(found.year, found.month) or not MIN_TIMESTAMP <= value < END_TIMESTAMP:
        raise QueryError("timestamp out of range", "22008")
    return value
