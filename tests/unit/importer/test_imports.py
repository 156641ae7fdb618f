"""Files are read as people and spreadsheets save them; what may mean two things is asked for."""

import datetime
import gzip
import re
import zipfile
from decimal import Decimal

import openpyxl
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
from openpyxl.xml.constants import SHARED_STRINGS, SHEET_MAIN_NS
from pyarrow import feather, parquet

from shardforge.importer.choices import Choices, FileError
from shardforge.importer.columns import Target, column_name, column_names
from shardforge.importer.roundings import roundings
from shardforge.importer.sources import open_source

TABLE = (
    'No,Customer,Price,Ordered,Paid,Zip\n1,"Müller, Anna",12.50,2024-03-25,true,01234\n2,Zoë,1000,2024-04-01,,00100\n'
)
COLUMNS = [
    ("no", "integer"),
    ("customer", "text"),
    ("price", "numeric"),
    ("ordered", "date"),
    ("paid", "boolean"),
    ("zip", "text"),
]
ROWS = [
    ["1", "Müller, Anna", "12.50", "2024-03-25", "true", "01234"],
    ["2", "Zoë", "1000", "2024-04-01", None, "00100"],
]


def opened(file, targets=None, **choices):
    return open_source(file, Choices(**choices), targets or {})


def rows(file, **choices):
    return [list(row) for row in opened(file, **choices).rows()]


def refusal(file, **choices):
    with pytest.raises(FileError) as raised:
        opened(file, **choices)
    return f"{raised.value} {raised.value.hint}"


@pytest.fixture
def saved(tmp_path):
    """Write a file."""

    def save(content, encoding="utf-8", name="sales.csv"):
        file = tmp_path / name
        file.write_bytes(content.encode(encoding))
        return file

    return save


@pytest.mark.parametrize(
    ("content", "encoding"),
    [
        (TABLE, "utf-8"),
        (TABLE, "utf-8-sig"),
        (TABLE.replace("\n", "\r\n"), "utf-8"),
        (TABLE.replace(",", ";").replace("Müller;", "Müller,").replace("12.50", "12,50"), "utf-8"),
        (TABLE.replace(",", "\t").replace("Müller\t", "Müller,"), "utf-8"),
        (f"Sales of March,,,,,\n,,,,,\n{TABLE},,,,,\n", "utf-8"),
        (TABLE.replace("\n", ",\n"), "utf-8"),
        (TABLE.replace("2024-03-25", "25.03.2024").replace("2024-04-01", "01.04.2024"), "utf-8"),
        (TABLE.replace("2024-03-25", "3/25/2024").replace("2024-04-01", "4/1/2024"), "utf-8"),
        (f"sep=;\n{TABLE}".replace(",", ";").replace("Müller;", "Müller,"), "utf-8"),
        (f"Printed on,2024-05-01,by,Anna\n\n{TABLE}", "utf-8"),
        (TABLE.replace("2024-03-25", "25 Mar 2024").replace("2024-04-01", '"April 1, 2024"'), "utf-8"),
        (TABLE.replace("1000", '"1,000"'), "utf-8"),
    ],
)
def test_one_table_in_many_forms(saved, content, encoding):
    source = opened(saved(content, encoding))
    assert source.columns == COLUMNS
    assert source.size == 2
    assert (list(source.rows()), source.losses) == (ROWS, [])


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32", "cp1252"])
@pytest.mark.parametrize(("content", "expected"), [(TABLE, ROWS), ('{"name": "Zoë"}\n', [["Zoë"]])])
def test_an_encoding_other_than_utf8_needs_the_option(saved, encoding, content, expected):
    file = saved(content, encoding)
    assert re.search(r"line \d: byte 0x.. is not UTF-8 text .*--encoding utf-16 .*--encoding cp1252", refusal(file))
    assert rows(file, encoding=encoding) == expected


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le"])
def test_a_byte_order_mark_is_dropped_under_an_explicit_encoding(saved, encoding):
    assert rows(saved("\ufeffa,b\n", encoding), encoding=encoding, header=False) == [["a", "b"]]


def test_a_decoding_error_beyond_the_sample_is_reported_before_the_load(saved):
    assert "line 5002: byte 0xe4" in refusal(saved("a,b\n" + "x,1\n" * 5000 + "Käse,2\n", "cp1252"))


@pytest.mark.parametrize(
    ("encoding", "message"),
    [("klingon", "there is no encoding"), ("base64", "there is no encoding"), ("utf-16", "is not utf-16 text")],
)
def test_a_wrong_encoding_is_refused(saved, encoding, message):
    assert message in refusal(saved(TABLE), encoding=encoding)


def test_what_means_two_things_is_asked_for(saved):
    dates = saved("a,day\n1,03/04/2024\n2,05/06/2024\n")
    with pytest.raises(FileError, match=r'line 2: "03/04/2024" in column "day"') as raised:
        opened(dates)
    assert "--dates dmy or --dates mdy" in raised.value.hint
    assert [row[1] for row in opened(dates, styles=["dmy"]).rows()] == ["2024-04-03", "2024-06-05"]
    assert [row[1] for row in opened(dates, styles=["mdy"]).rows()] == ["2024-03-04", "2024-05-06"]
    numbers = saved("a;b\n1.234;x\n")
    with pytest.raises(FileError, match="can be read in two ways"):
        opened(numbers)
    assert [row[0] for row in opened(numbers, styles=["comma"]).rows()] == ["1234"]
    for others in ("7,5;1.234", "7.5;1,234", "25/03/2024;03/04/2024", "14.03.2024;03/04/2024"):
        assert 'column "b" can be read in two ways' in refusal(saved(f"a;b\n{others}\n")), "each column stands alone"


def test_what_cannot_be_read_is_named_with_its_place(saved):
    with pytest.raises(FileError, match="line 2: byte 0xe4 is not UTF-8"):
        opened(saved("a,b\nKäse,1\n", "cp1252"))
    assert list(opened(saved("a,b\nKäse,1\n", "cp1252"), encoding="cp1252").rows()) == [["Käse", "1"]]
    with pytest.raises(FileError, match="line 3: 3 cells, where the header has 2"):
        list(opened(saved("a,b\n1,2\n1,2,3\n")).rows())
    with pytest.raises(FileError, match="there is no file"):
        opened(saved("").with_name("other.csv"))


@pytest.mark.parametrize(
    ("content", "names", "first"),
    [
        (",name,price\n0,Ada,12.5\n1,Grace,7.25\n", ["column_1", "name", "price"], ["0", "Ada", "12.5"]),
        (",price\n0,12.5\n1,7.25\n", ["column_1", "price"], ["0", "12.5"]),
        (",0,1\n0,5,6\n1,7,8\n", ["column_1", "_0", "_1"], ["0", "5", "6"]),
        ("id,,city\n1,Ada,Bonn\n2,Grace,Leeds\n", ["id", "column_2", "city"], ["1", "Ada", "Bonn"]),
        ("id,name,\n1,Ada,Bonn\n2,Grace,Leeds\n", ["id", "name", "column_3"], ["1", "Ada", "Bonn"]),
        ("name,price\n1,Ada,12.5\n2,Grace,7.25\n", ["column_1", "name", "price"], ["1", "Ada", "12.5"]),
        ("id,2023,2024\n1,5,6\n2,7,8\n", ["id", "_2023", "_2024"], ["1", "5", "6"]),
        ("a;b\n1;\n2;\n", ["a", "b"], ["1", None]),
    ],
)
def test_no_row_is_taken_for_the_header(saved, content, names, first):
    source = opened(saved(content))
    assert [column.name for column in source.columns] == names
    assert (source.size, next(source.rows())) == (2, first)


def test_values_in_the_first_row_are_asked_about(saved):
    file = saved("Ada,12.5\nGrace,7.25\n")
    assert "--no-header or --header" in refusal(file)
    assert rows(file, header=False) == [["Ada", "12.5"], ["Grace", "7.25"]]
    assert rows(file, header=True) == [["Grace", "7.25"]]
    assert rows(saved("1,,3\n4,5,6\n"), header=False) == [["1", None, "3"], ["4", "5", "6"]]


def test_every_line_that_is_left_out_is_named(saved):
    file = saved("Sales\nname,price\nAda,1\n,\nGrace,2\nTotal,3\n")
    assert 'line 6: "Total, 3" looks like a row of totals' in refusal(file)
    assert opened(file, skip_last=0).size == 3
    assert rows(file, skip_last=1) == rows(file, skip=1, skip_last=1) == [["Ada", "1"], ["Grace", "2"]]
    assert opened(file, skip_last=1).notes == [
        'line 1 is left out as a title: "Sales"; see --skip',
        'line 6 is left out: "Total, 3"',
        "1 empty row left out",
    ]


@pytest.mark.parametrize(
    ("cells", "kind", "read"),
    [
        (["+4915112345678", "+441134960000"], "text", None),
        (["+49 151 123", "+44"], "text", None),
        (["12E3", "7E10", "15"], "text", None),
        (["192.168.100.200", "172.217.160.110"], "text", None),
        (["601 234 567", "502 111 222"], "text", None),
        (["192.168.100.200", "1.234.567"], "numeric", ["192168100200", "1234567"]),
        (["601 234 567", "1 234"], "numeric", ["601234567", "1234"]),
        (["1e-05", "9007199254740993.0"], "numeric", None),
        (["1e-05", "1.5", "987654321.12345678"], "numeric", None),
        (["NaN", "7"], "numeric", None),
        (["f", "f"], "text", None),
        (["2024-02-30"], "text", None),
        (["2024-03-14 10:15:00.123456789"], "text", None),
        (["2024-03-14 10:15Z", "2024-03-14 10:15"], "text", None),
        (["NA", "DE", " padded ", "1"], "text", None),
        (["+5", "-3"], "integer", None),
        (["t", "f"], "boolean", None),
        (["1e-05", "12E3", "inf"], "double precision", None),
        (["1e-05", "9007199254740993"], "numeric", None),
        (["1.00000000000000000001e5", "1e400"], "numeric", None),
        (["9" * 5000], "numeric", None),
        (["10:15:00"], "time", None),
        (["2024-03-14 10:15:00+05:30", "2024-03-14T10:15:00Z"], "timestamptz", None),
        (["NA", "7.25", "nan"], "numeric", [None, "7.25", "NaN"]),
        (["NaN", "2024-03-14"], "date", [None, "2024-03-14"]),
        (["-1.234,5", "2000"], "numeric", ["-1234.5", "2000"]),
        (["14.03.2024 9:15", "15.03.2024"], "timestamp", ["2024-03-14 09:15", "2024-03-15"]),
        (["3/14/2024 12:15 AM", "3/1/2024 1:05:09 pm"], "timestamp", ["2024-03-14 00:15", "2024-03-01 13:05:09"]),
    ],
)
def test_a_value_stays_as_it_is_or_a_note_says_what_became_of_it(saved, cells, kind, read):
    source = opened(saved("".join(f"{cell}|x\n" for cell in ["value", *cells])))
    assert source.columns[0] == ("value", kind)
    assert [row[0] for row in source.rows()] == (read or cells)
    assert not read or f'"{cells[0]}" in line 2' in source.notes[0]


def test_a_note_names_the_value_that_keeps_a_column_text(saved):
    assert opened(saved("a,b,c\n#DIV/0!,1,Ada\n2,about 2,Grace\n")).notes == [
        'column "a" stays text because of "#DIV/0!" in line 2',
        'column "b" stays text because of "about 2" in line 3',
    ]


def test_options_decide_about_centuries_nulls_and_texts(saved):
    file = saved("Born,land,n\n14.03.65,NA,NaN\n02.11.12,-,1.5\n")
    assert 'line 2: "14.03.65" in column "born" has a two-digit year' in refusal(file)
    assert rows(file, years_from=1950) == [["1965-03-14", "NA", "NaN"], ["2012-11-02", "-", "1.5"]]
    assert rows(file, texts=["Born"], nulls=["-"]) == [["14.03.65", "NA", "NaN"], ["02.11.12", None, "1.5"]]
    assert 'has no column "bron"' in refusal(file, texts=["bron"])
    assert rows(saved("a;b;c\n1.234;7,5;03/04/2024\n"), styles=["comma", "dmy"]) == [["1234", "7.5", "2024-04-03"]]


def test_an_empty_text_is_not_null_where_the_file_tells_them_apart(saved):
    assert rows(saved('a,b,c,d\n"x ""y""","",,1\n"z,","","","2"\n')) == [
        ['x "y"', "", None, "1"],
        ["z,", "", "", "2"],
    ]
    assert rows(saved('note\nx\n""\n')) == [["x"], [""]]


def test_a_fully_quoted_file_keeps_its_empty_texts(saved):
    file = saved('"a","b"\r\n"x ""y""",""\r\n"","1"\r\n')
    assert rows(file) == [['x "y"', None], ["", "1"]]
    assert rows(file, nulls=[""]) == [['x "y"', None], [None, "1"]]


@pytest.mark.parametrize("batches", [0, 1, 2])
@pytest.mark.parametrize("legacy", [False, True])
def test_an_arrow_stream_without_its_end_marker_may_be_truncated(tmp_path, batches, legacy):
    file, batch = tmp_path / "cut.arrow", pa.record_batch({"n": [0]})
    options = pa.ipc.IpcWriteOptions(use_legacy_format=legacy)
    with pa.ipc.new_stream(str(file), batch.schema, options=options) as stream:
        for _ in range(batches):
            stream.write_batch(batch)
    assert not opened(file).losses
    file.write_bytes(file.read_bytes()[: -4 if legacy else -8])
    assert [loss.option for loss in opened(file).losses] == ["--accept truncation"]
    assert rows(file) == [["0"]] * batches


def test_blanks_before_a_text_are_a_loss_until_the_user_decides(saved):
    file = saved('n, name, town\n1,   Ann, "Ulm, Donau"\n2, Bob, " Rome"\n')
    [loss] = opened(file).losses
    assert loss.option == "--skip-blanks"
    assert 'column "name"' in loss.what
    assert rows(file, keep_blanks=False) == [["1", "Ann", "Ulm, Donau"], ["2", "Bob", " Rome"]]
    assert rows(file, keep_blanks=True) == [["1", "   Ann", "Ulm, Donau"], ["2", " Bob", " Rome"]]
    assert opened(file, keep_blanks=True).losses == opened(file, keep_blanks=False).losses == []
    assert rows(saved(TABLE.replace(",", ", ").replace("Müller,  ", "Müller, ")), keep_blanks=False) == ROWS
    assert rows(saved("a,b\nx, y\n"), keep_blanks=False) == [["x", "y"]]


def test_blanks_before_numbers_and_quotes_are_no_loss_and_keep_empty_texts(saved):
    file = saved('a, b, c\n1, "x ""y""", 2.5\n2, "", 3\n3, , 4\n')
    assert opened(file).losses == []
    assert rows(file) == [["1", 'x "y"', "2.5"], ["2", "", "3"], ["3", None, "4"]]


def test_a_last_row_of_blanks_is_no_padding(saved):
    file = saved('a,b\nx,y\n" ","  "\n')
    assert [loss.option for loss in opened(file).losses] == ["--skip-empty"]
    assert rows(file, keep_empty=True) == [["x", "y"], [" ", "  "]]


def test_blanks_belong_to_values_if_the_header_has_none(saved):
    assert rows(saved("a,b\nx, y\nz, w\n")) == [["x", " y"], ["z", " w"]]


def test_a_quote_amid_a_cell_does_not_hide_the_lines_below_it(saved):
    assert rows(saved("a, b\n5' \",x\nu,v\nw,y\nz, kept\n"))[-1] == ["z", " kept"]


@pytest.mark.parametrize(
    ("content", "kept"),
    [
        ("score\n1\n\n3\n", [["1"], [None], ["3"]]),
        ("score\n1\n\n", [["1"], [None]]),
        ("a,b\n1,2\n,\n\n3,4\n", [["1", "2"], [None, None], ["3", "4"]]),
        ("a,b\n1,\n,2\n,\n", [["1", None], [None, "2"], [None, None]]),
    ],
)
def test_an_empty_row_that_may_be_nulls_is_a_loss(saved, content, kept):
    file = saved(content)
    assert [loss.option for loss in opened(file).losses] == ["--skip-empty"]
    assert rows(file, keep_empty=True) == kept
    assert rows(file, keep_empty=False) == [row for row in kept if any(row)]
    assert opened(file, keep_empty=True).losses == opened(file, keep_empty=False).losses == []


@pytest.mark.parametrize(
    ("content", "header", "option"),
    [
        ("name\nSmith,John\nDoe,Jane\n", None, "--skip 1"),
        ("1,,\n2,3,4\n5,6,7\n", False, "--skip 1"),
        ("k,v\na,1\n\nv,w,x,y,z\n1,2,3,4,5\n6,7,8,9,0\n", None, "--skip 2"),
    ],
)
def test_a_title_that_may_be_data_is_a_loss(saved, content, header, option):
    file = saved(content)
    assert {loss.option for loss in opened(file, header=header).losses} == {option}
    assert opened(file, header=header, skip=int(option[-1])).losses == []


def test_a_file_that_changes_between_the_passes_is_refused(saved):
    source = opened(saved("a,b\n1,2\n"))
    saved("a,b\n1,x\n")
    with pytest.raises(FileError, match="the file changed"):
        list(source.rows())


def test_no_option_is_ignored(saved, tmp_path):
    file = saved('{"n": -999}\n{"n": 1}\n')
    assert rows(file, nulls=["-999"]) == [[None], ["1"]]
    assert "--skip-last does not apply" in refusal(file, skip_last=1)
    parquet.write_table(pa.table({"n": [-999]}), tmp_path / "x.parquet")
    assert "--null does not apply" in refusal(tmp_path / "x.parquet", nulls=["-999"])


def test_a_table_that_is_there_says_what_cells_mean(saved):
    targets = {"Code": Target(25, "text", "S"), "n": Target(23, "integer", "N"), "day": Target(1082, "date", "D")}
    assert rows(saved('Code,n\n"1,000",NA\n14.03.65,NA\n'), targets=targets) == [["1,000", None], ["14.03.65", None]]
    assert "not in the form of the column's other" in refusal(saved("day\n03/04/2024\ninfinity\n"), targets=targets)
    assert "not in the form of the column's other" in refusal(saved("day\n14 Mar 65\ninfinity\n"), targets=targets)
    targets["x"] = Target(701, "double precision", "N")
    assert "--decimal point" in refusal(saved("x\n1.250\n007\n"), targets=targets)
    assert rows(saved("n,x\nNaN,NaN\n1,NA\n"), targets=targets) == [[None, "NaN"], ["1", None]]


def test_json_lines_keep_their_digits_and_their_texts(saved):
    lines = (
        '{"id": 1, "zip": "123", "price": 1.234, "at": "2024-03-14T10:15:00.000", "tags": {"a": [0.10, "é"]}}\n\n'
        '{"id": 2, "zip": "", "price": 0.12345678901234567890, "paid": true, "tags": null}\n'
    )
    source = opened(saved(lines, name="events.txt"))
    assert [column.type for column in source.columns] == ["integer", "text", "numeric", "timestamp", "jsonb", "boolean"]
    assert list(source.rows()) == [
        ["1", "123", "1.234", "2024-03-14T10:15:00.000", '{"a": [0.10, "é"]}', None],
        ["2", "", "0.12345678901234567890", None, None, "true"],
    ]
    assert rows(saved('{"id": 1}\n{"id": 2}\n')) == [["1"], ["2"]]


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b'{"a": 1}\n{"a": \n', "line 2: Expecting value"),
        (b'{"a": 1, "a": 2}\n', 'line 1: an object has the key "a" twice'),
        (b'{"a": "\\ud800"}\n', "line 1: text cannot contain"),
        (b'[{"a": 1}]', "line 1 is not a JSON object"),
        (b'a,b\n1,"x\n2,y\n', "line 2: unexpected end of data"),
        (b"a,b\n1,x\0\n", "line 2: byte 0x00 is not UTF-8 text"),
        (b"", "has no rows"),
        (b"PK\x03\x04 and no more", "cannot be read as an xlsx workbook"),
        (b"\xd0\xcf\x11\xe0\xa1\xb1", "is an xls workbook"),
        (b"PAR1\x15 and no more", "not a Parquet file"),
        (gzip.compress(b"a,b\n", mtime=0), "is compressed"),
    ],
)
def test_a_broken_file_is_refused_with_its_cause(tmp_path, content, message):
    (tmp_path / "file").write_bytes(content)
    assert message in refusal(tmp_path / "file")


def test_int96_timestamps_are_refused_in_a_struct_and_their_nanoseconds_are_a_loss(tmp_path):
    file, fine = tmp_path / "spark.parquet", pa.array([1], pa.timestamp("ns"))
    parquet.write_table(pa.table({"nested": pa.StructArray.from_arrays([fine], ["at"])}), file, flavor="spark")
    assert "SQL has no type for Arrow's struct" in refusal(file)
    for day in ("2024-03-14", "9999-12-31"):
        parquet.write_table(pa.table({"a": fine, "b": [datetime.datetime.fromisoformat(day)]}), file, flavor="spark")
        assert [loss.what[:10] for loss in opened(file).losses] == ['column "a"']
        assert rows(file)[0][1].startswith(day)


def test_a_type_whose_name_begins_with_interval_is_not_checked_as_one(saved):
    targets = {"billing": Target(20_000, "interval_kind", "E")}
    assert not list(roundings(None, opened(saved("billing\nmonthly\n"), targets), targets))


def workbook(path, **sheets):
    book = openpyxl.Workbook()
    for name, lines in sheets.items():
        sheet = book.create_sheet(name)
        for line in lines:
            sheet.append(line)
        sheet["G3"].number_format = "00000"
    book.save(path)
    return path


def test_workbooks_keep_the_types_of_their_cells(tmp_path):
    day, moment = datetime.date(2024, 3, 4), datetime.datetime.fromisoformat("2024-03-04 10:15")
    lines = [
        [None, "Sales"],
        [None, "Price", "Day", "At", "Took", "Code", "Zip", "Paid"],
        [None, 1.234, day, moment, datetime.timedelta(hours=30), "12", 1234, True],
        [None, "NA", day, day],
    ]
    source = opened(workbook(tmp_path / "book.xlsx", sales=lines))
    kinds = ["numeric", "date", "timestamp", "interval", "text", "text", "boolean"]
    assert [column.type for column in source.columns] == kinds
    assert list(source.rows()) == [
        ["1.234", "2024-03-04", "2024-03-04 10:15:00", "108000.000000 seconds", "12", "01234", "true"],
        [None, "2024-03-04", "2024-03-04", None, None, None, None],
    ]


@pytest.mark.filterwarnings("ignore:Cell A2 is marked as a date")
def test_a_number_that_is_no_date_is_not_replaced(tmp_path):
    book = openpyxl.Workbook()
    book.active.append(["day"])
    book.active.cell(2, 1, 20240314).number_format = "yyyy-mm-dd"
    book.save(tmp_path / "book.xlsx")
    assert "cell A2: it is formatted as a date" in refusal(tmp_path / "book.xlsx")


def test_workbooks_lose_no_sheet_and_no_formula(tmp_path):
    file = workbook(tmp_path / "book.xlsx", one=[["n"], [1]], two=[["n"], [1], ["=A2+1"]])
    assert 'several sheets: "one", "two" Choose with --sheet' in refusal(file)
    assert rows(file, sheet="one") == [["1"]]
    assert "cell A3: the file has a formula without its result" in refusal(file, sheet="two")
    with zipfile.ZipFile(file) as old, zipfile.ZipFile(tmp_path / "computed.xlsx", "w") as new:
        for name in old.namelist():
            new.writestr(name, re.sub(rb"</f><v ?/>|</f><v></v>", b"</f><v>2</v>", old.read(name)))
    assert rows(tmp_path / "computed.xlsx", sheet="two") == [["1"], ["2"]]


@pytest.mark.parametrize("shared", [False, True])
def test_the_escapes_of_workbooks_are_decoded(tmp_path, shared):
    texts = {
        "a_x000D_\nb_x000b_": "a\r\nb\v",
        "_x005F_x000D_": "_x000D_",
        "_xD83D__xDE00_": "😀",
        "_xD83D_ _x0000_ _x12_ x005F_": "_xD83D_ _x0000_ _x12_ x005F_",
    }
    cells = [f"<t>{text}</t>" for text in ("note", *texts)]
    lines = "".join(
        f'<row><c t="s"><v>{n}</v></c></row>' if shared else f'<row><c t="inlineStr"><is>{cell}</is></c></row>'
        for n, cell in enumerate(cells)
    )
    listed = f'<Override PartName="/texts.xml" ContentType="{SHARED_STRINGS}"/>'
    with zipfile.ZipFile(workbook(tmp_path / "empty.xlsx")) as old, zipfile.ZipFile(tmp_path / "book.xlsx", "w") as new:
        parts = {name: old.read(name).decode() for name in old.namelist()}
        parts["[Content_Types].xml"] = parts["[Content_Types].xml"].replace("<Override", f"{listed}<Override", 1)
        parts["texts.xml"] = f'<sst xmlns="{SHEET_MAIN_NS}">{"".join(f"<si>{cell}</si>" for cell in cells)}</sst>'
        sheet = f'<worksheet xmlns="{SHEET_MAIN_NS}"><sheetData>{lines}</sheetData></worksheet>'
        for name, content in (parts | {"xl/worksheets/sheet1.xml": sheet}).items():
            new.writestr(name, content)
    assert rows(tmp_path / "book.xlsx") == [[text] for text in texts.values()]


def test_a_frame_of_pandas_is_the_same_in_every_format(tmp_path):
    frame = pd.DataFrame({"name": ["Ada", None], "price": [1.5, None], "n": [1, 2]})
    frame.to_csv(tmp_path / "csv", index=False, na_rep="")
    frame.to_json(tmp_path / "json", orient="records", lines=True)
    frame.to_excel(tmp_path / "book.xlsx", index=False)
    frame.to_parquet(tmp_path / "parquet")
    feather.write_feather(frame, tmp_path / "feather")
    pl.from_pandas(frame).write_ipc(tmp_path / "polars")
    for file in tmp_path.iterdir():
        assert rows(file) == [["Ada", "1.5", "1"], [None, None, "2"]], file.name


def test_parquet_files_say_their_types(tmp_path):
    table = pa.table(
        {
            "price": [Decimal("1.50")],
            "nothing": [None],
            "at": pa.array([1_500], pa.timestamp("ns")),
            "tags": [["a b"]],
            "n": [1],
        }
    )
    noted = table.schema.field("n").with_metadata({"postgresql": "bigint); DROP TABLE t; --"})
    parquet.write_table(table.set_column(4, noted, table["n"]), tmp_path / "x.parquet")
    source = opened(tmp_path / "x.parquet")
    assert [column.type for column in source.columns] == ["numeric", "text", "timestamp", "text[]", "bigint"]
    assert list(source.rows()) == [("1.50", None, "1970-01-01 00:00:00.000001500", '{"a b"}', "1")]
    assert [loss.kind for loss in source.losses] == ["rounding"]
    moments = {"fine": pa.array([1_500], pa.timestamp("ns")), "far": pa.array([253_402_214_400], pa.timestamp("s"))}
    moments["many"] = pa.array([[1_500]], pa.list_(pa.timestamp("ns")))
    parquet.write_table(pa.table(moments), tmp_path / "x.parquet", flavor="spark")
    assert [loss.what.split('"')[1] for loss in opened(tmp_path / "x.parquet").losses] == ["fine", "many"]
    parquet.write_table(pa.table({"point": [{"x": 1}]}), tmp_path / "x.parquet")
    assert 'column "point": SQL has no type for Arrow\'s struct' in refusal(tmp_path / "x.parquet")


def test_columns_get_names_that_need_no_quotes():
    assert [column_name(name) for name in ("Unit price (EUR)", "2024", "Größe", "%")] == [
        "unit_price_eur",
        "_2024",
        "größe",
        "column",
    ]
    assert column_names(["a_3", "A", "a", "x" * 70, "x" * 71], ()) == ["a_3", "a", "a_3_3", "x" * 63, "x" * 61 + "_5"]
