"""This package implements `shardforge import`: it loads files into tables, as people and programs have saved them.

    choices      the options, and the error that asks for one
    columns      columns of a file, and their names in a table
    texts        a file's bytes as text: byte-order marks, encodings
    delimited    the rows of a CSV file
    workbooks    the rows of an xlsx file
    json_lines   the table in a JSON Lines file
    sheets       the table among rows: titles, header, empty rows, totals
    forms        numbers, dates and times as people write them
    kinds        the type of a column, and what its cells mean
    arrow_files  Parquet and Arrow files, read as COPY reads them
    sources      any file as columns and rows
    roundings    the values that a table's types would round
    loading      makes the table and fills it, all or nothing
    exporting    the reverse, for `shardforge export`

Invariants: each column is decided by its own values. What may mean two things is never guessed: the error names the
line, the value, and the option that decides. A row that may be data is left out, and a value is rounded, only as a loss
that the user has accepted. Notes name what is unambiguous but spelled differently, such as a title or `NA`.
"""
