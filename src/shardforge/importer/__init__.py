"""Implements `shardforge import`, which loads files into tables. It accepts files as people and programs save them.

    choices      the user's options, and the error that asks for one
    columns      a file's columns, and their names in a table
    texts        decodes a text file into lines
    delimited    reads CSV files
    workbooks    reads xlsx files
    json_lines   reads JSON Lines files
    sheets       locates the table in a grid: titles, header, empty rows, totals
    forms        the notations of numbers, dates and times
    kinds        infers a column's type, and converts its cells
    arrow_files  reads Parquet and Arrow files, as COPY does
    sources      a common interface to all file formats
    roundings    finds values that a table's types would round
    loading      creates and fills the table atomically
    exporting    the reverse direction, for `shardforge export`

Invariants: a column's type depends only on its own values. An ambiguous value is never guessed: the error names the
line, the value, and the option that resolves it. A row that may be data is skipped, or a value is rounded, only if the
user has accepted that loss. Unambiguous interpretations, such as skipping a title or reading `NA` as NULL, are reported
as notes.
"""
