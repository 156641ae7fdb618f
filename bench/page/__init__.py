"""Writes the manual's page of benchmarks and its charts from the figures of one run.

figures.json   what `python -m bench results` has measured
template.txt   the page's sentences
tables         what stands in their gaps
charts         bars as SVG
"""
