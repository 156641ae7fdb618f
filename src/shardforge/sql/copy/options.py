"""Validates the options of COPY, and converts them to a `CopyFormat`. PURE.

Source: PostgreSQL 15, ProcessCopyOptions in src/backend/commands/copy.c. The same checks run in the same order.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace

from shardforge.errors import QueryError
from shardforge.sql.copy.format import CopyFormat, OnError
from shardforge.sql.parse import Node
from shardforge.sql.parse.options import constant_text
from shardforge.sql.parse.without_effect import ignored_options
from shardforge.sql.types import oids
from shardforge.sql.types.base import STORED_TEXT
from shardforge.sql.types.encodings import encoding_named
from shardforge.sql.types.registry import input_function

_KNOWN = ignored_options("COPY") | frozenset(
    (
        "format",
        "delimiter",
        "null",
        "header",
        "quote",
        "escape",
        "force_quote",
        "force_not_null",
        "force_null",
        "encoding",
        "default",
        "on_error",
        "reject_limit",
        "log_verbosity",
    )
)
_TRUE, _FALSE = ("true", "on", "1"), ("false", "off", "0")
_FORBIDDEN_DELIMITERS = "\\.abcdefghijklmnopqrstuvwxyz0123456789"


def column_list(attributes: list[Node]) -> list[str]:
    """Return the names in a list of String nodes."""
    return [item["String"]["sval"] for item in attributes]


def copy_format(node: Node, client_encoding: str) -> CopyFormat:
    """Return the format that a COPY's options specify. `with_columns` adds the per-column options."""
    options = _options_by_name(node)
    form = _text(options, "format", "text")
    if form in ("arrow", "parquet"):
        for name in options.keys() - {"format"}:
            raise QueryError(f"cannot specify {name.upper().replace('_', ' ')} in {form.upper()} mode", "42601")
        return CopyFormat(binary=True, columns=form)
    if form not in ("text", "csv", "binary"):
        raise QueryError(f'COPY format "{form}" not recognized', "22023")
    for name in options:
        if name not in _KNOWN:
            raise QueryError(f'option "{name}" not recognized', "42601")
    encoding = encoding_named(_text(options, "encoding", client_encoding))
    if encoding is None:
        raise QueryError('argument to option "encoding" must be a valid encoding name', "22023")
    header = _header(options, is_from=bool(node.get("is_from")))
    on_error = _on_error(options, is_from=bool(node.get("is_from")))
    if form == "binary":
        _check_binary(options, header)
        if on_error is not None:
            raise QueryError("only ON_ERROR STOP is allowed in BINARY mode", "42601")
        return CopyFormat(binary=True, encoding=encoding)
    csv = form == "csv"
    result = CopyFormat(
        csv=csv,
        delimiter=_text(options, "delimiter", "," if csv else "\t"),
        null=_text(options, "null", "" if csv else "\\N"),
        header=header != "false",
        header_match=header == "match",
        quote=_text(options, "quote", '"'),
        escape=_text(options, "escape", _text(options, "quote", '"')),
        encoding=encoding,
        default=_text(options, "default", "") if "default" in options else None,
        on_error=on_error,
    )
    _check(result, options, is_from=bool(node.get("is_from")))
    if result.default is not None:
        _check_default(result, result.default, is_from=bool(node.get("is_from")))
    return result


def _options_by_name(node: Node) -> dict[str, Node]:
    options: dict[str, Node] = {}
    for item in node.get("options", []):
        element = item["DefElem"]
        if element["defname"] in options:
            raise QueryError(
                "conflicting or redundant options",
                "42601",
                position=element.get("location", -1) + 1,
            )
        options[element["defname"]] = element.get("arg", {"String": {"sval": "true"}})
    return options


def _text(options: Mapping[str, Node], name: str, default: str) -> str:
    arg = options.get(name)
    return default if arg is None else constant_text(arg)


def _header(options: Mapping[str, Node], *, is_from: bool) -> str:
    text = _text(options, "header", "false").lower()
    if text in _TRUE:
        return "true"
    if text in _FALSE:
        return "false"
    if text != "match":
        raise QueryError('header requires a Boolean value or "match"', "42601")
    if not is_from:
        raise QueryError('cannot use "match" with HEADER in COPY TO', "0A000")
    return text


def _choice(options: Mapping[str, Node], name: str, *choices: str) -> str:
    """Return an option that must be one of `choices`. The first choice is the default."""
    text = _text(options, name, choices[0])
    if text.lower() not in choices:
        raise QueryError(f'COPY {name.upper()} "{text}" not recognized', "22023")
    return text.lower()


def _on_error(options: Mapping[str, Node], *, is_from: bool) -> OnError | None:
    if "on_error" in options and not is_from:
        raise QueryError("COPY ON_ERROR cannot be used with COPY TO", "22023")
    ignores = _choice(options, "on_error", "stop", "ignore") == "ignore"
    verbosity = _choice(options, "log_verbosity", "default", "silent", "verbose")
    limit = input_function(oids.INT8, STORED_TEXT)(_text(options, "reject_limit", "0"))
    if "reject_limit" in options and limit <= 0:
        raise QueryError(f"REJECT_LIMIT ({limit}) must be greater than zero", "22023")
    if limit and not ignores:
        raise QueryError("COPY REJECT_LIMIT requires ON_ERROR to be set to IGNORE", "22023")
    return OnError(limit, verbosity) if ignores else None


def _check_default(form: CopyFormat, default: str, *, is_from: bool) -> None:
    if "\r" in default or "\n" in default:
        raise QueryError("COPY default representation cannot use newline or carriage return", "22023")
    if not is_from:
        raise QueryError("COPY DEFAULT cannot be used with COPY TO", "0A000")
    if form.delimiter in default:
        raise QueryError("COPY delimiter character must not appear in the DEFAULT specification", "0A000")
    if form.csv and form.quote in default:
        raise QueryError("CSV quote character must not appear in the DEFAULT specification", "0A000")
    if default == form.null:
        raise QueryError("NULL specification and DEFAULT specification cannot be the same", "0A000")


def _check_binary(options: Mapping[str, Node], header: str) -> None:
    for name in ("delimiter", "null", "default"):
        if name in options:
            raise QueryError(f"cannot specify {name.upper()} in BINARY mode", "42601")
    if header != "false":
        raise QueryError("cannot specify HEADER in BINARY mode", "0A000")
    for name in ("quote", "escape", "force_quote", "force_not_null", "force_null"):
        if name in options:
            raise QueryError(f"COPY {name.replace('_', ' ')} available only in CSV mode", "0A000")


def _check(form: CopyFormat, options: Mapping[str, Node], *, is_from: bool) -> None:
    if len(form.delimiter.encode()) != 1:
        raise QueryError("COPY delimiter must be a single one-byte character", "0A000")
    if form.delimiter in "\r\n":
        raise QueryError("COPY delimiter cannot be newline or carriage return", "22023")
    if "\r" in form.null or "\n" in form.null:
        raise QueryError("COPY null representation cannot use newline or carriage return", "22023")
    if not form.csv and form.delimiter in _FORBIDDEN_DELIMITERS:
        raise QueryError(f'COPY delimiter cannot be "{form.delimiter}"', "22023")
    if not form.csv and "quote" in options:
        raise QueryError("COPY quote available only in CSV mode", "0A000")
    if form.csv and len(form.quote.encode()) != 1:
        raise QueryError("COPY quote must be a single one-byte character", "0A000")
    if form.csv and form.delimiter == form.quote:
        raise QueryError("COPY delimiter and quote must be different", "22023")
    if not form.csv and "escape" in options:
        raise QueryError("COPY escape available only in CSV mode", "0A000")
    if form.csv and len(form.escape.encode()) != 1:
        raise QueryError("COPY escape must be a single one-byte character", "0A000")
    for name, direction in (
        ("force_quote", "TO"),
        ("force_not_null", "FROM"),
        ("force_null", "FROM"),
    ):
        words = name.replace("_", " ")
        if name in options and not form.csv:
            raise QueryError(f"COPY {words} available only in CSV mode", "0A000")
        if name in options and (direction == "FROM") != is_from:
            raise QueryError(f"COPY {words} only available using COPY {direction}", "0A000")
    if form.delimiter in form.null:
        raise QueryError("COPY delimiter must not appear in the NULL specification", "0A000")
    if form.csv and form.quote in form.null:
        raise QueryError("CSV quote character must not appear in the NULL specification", "0A000")


def with_columns(
    form: CopyFormat, node: Node, names: Sequence[str], relation: str, known: Collection[str]
) -> CopyFormat:
    """Return `form` with the per-column options added.

    `names` are the copied columns, and `known` are all columns of `relation`, which is "" for a query.
    """
    if not form.csv:
        return form
    options = _options_by_name(node)

    def columns(option: str) -> frozenset[int]:
        if option not in options:
            return frozenset()
        if "A_Star" in options[option]:
            return frozenset(range(len(names)))
        if "List" not in options[option]:
            raise QueryError(f'argument to option "{option}" must be a list of column names', "22023")
        chosen = column_list(options[option]["List"]["items"])
        for column in chosen:
            if column not in known:
                owner = f' of relation "{relation}"' if relation else ""
                raise QueryError(f'column "{column}"{owner} does not exist', "42703")
            if column not in names:
                words = option.upper()
                raise QueryError(f'{words} column "{column}" not referenced by COPY', "42P10")
        return frozenset(names.index(column) for column in chosen)

    every = "A_Star" in options.get("force_quote", {})
    return replace(
        form,
        force_quote=None if every else columns("force_quote"),
        force_not_null=columns("force_not_null"),
        force_null=columns("force_null"),
    )
