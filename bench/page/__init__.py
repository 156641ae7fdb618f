"""Writes the manual's page of benchmarks and its charts from measured figures.

figures.json   what `python -m bench results` has measured
curve.json     what `python -m bench curve --publish` has measured
template.txt   the page's sentences
tables         what stands in their gaps
curve          the table and the chart of the curve
charts         bars and lines as SVG
"""
