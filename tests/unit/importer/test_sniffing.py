"""Why the importer does not use DuckDB's `sniff_csv` to detect separators and title rows.

Each test reads a file correctly with the importer, and shows that the sniffer misreads it. If the assertions about the
sniffer fail after an upgrade of DuckDB, consider it again.
"""

from __future__ import annotations

from pathlib import Path

import duckdb
import pytest

from shardforge.importer.choices import Choices, FileError
from shardforge.importer.delimited import delimited_sheet

OPTIONS = ["", ", strict_mode = false, null_padding = true", ", ignore_errors = true"]


def saved(folder: Path, content: str) -> Path:
    file = folder / "sample.csv"
    file.write_text(content, encoding="utf-8")
    return file


def sniffed(file: Path, options: str = "") -> tuple[str, int]:
    """Return the separator that DuckDB detects, and the number of lines that it skips."""
    with duckdb.connect() as connection:
        return connection.execute(f"SELECT Delimiter, SkipRows FROM sniff_csv('{file}'{options})").fetchall()[0]


@pytest.mark.parametrize("options", OPTIONS)
@pytest.mark.parametrize("title", ["Sales of March;\n;\n", "sep=;\n"])
def test_the_sniffer_takes_a_title_row_for_the_header(tmp_path: Path, title: str, options: str) -> None:
    file = saved(tmp_path, f"{title}name;price\nAda;12\nGrace;7\n")
    assert delimited_sheet(file, Choices()).names == ["name", "price"]
    assert sniffed(file, options) == (";", 0)


@pytest.mark.parametrize("options", OPTIONS)
def test_the_sniffer_splits_at_decimal_commas_if_the_separator_is_ambiguous(tmp_path: Path, options: str) -> None:
    file = saved(tmp_path, "name;price, net\nAda;12,5\nGrace;7,25\n")
    with pytest.raises(FileError, match="commas or semicolons"):
        delimited_sheet(file, Choices())
    assert sniffed(file, options) == (",", 0)


def test_the_sniffer_finds_a_single_column_if_the_file_has_a_footer(tmp_path: Path) -> None:
    file = saved(tmp_path, "name;price\nAda;12\nGrace;7\nSource: accounting\n")
    assert [cells for _, cells in delimited_sheet(file, Choices(skip_last=1)).rows()] == [["Ada", "12"], ["Grace", "7"]]
    assert sniffed(file) == (",", 0)


def test_the_sniffer_skips_valid_rows_above_a_row_with_an_extra_cell(tmp_path: Path) -> None:
    file = saved(tmp_path, "a,b\n1,2\n1,2,3\n")
    with pytest.raises(FileError, match="line 3: 3 cells"):
        list(delimited_sheet(file, Choices()).rows())
    assert sniffed(file) == (",", 2)
