"""The options of a benchmark, from their defaults."""

from __future__ import annotations

import argparse
from collections.abc import Collection
from pathlib import Path

Options = argparse.Namespace
SHARED = {
    "rounds": "how often each figure is measured",
    "seconds": "of one measurement",
    "clients": "connections at a time",
    "scale": "of the data",
    "mode": "the protocol: simple, extended or prepared",
    "only": "measure what has this in its name",
}
"""What an option means, unless a benchmark says otherwise."""


def parse(description: str | None, parts: Collection[str] = (), **defaults: object) -> Options:
    """Read the command line. Words without an option choose among `parts`.

    A default may come with its help, as a pair. False makes a flag, `Path` an optional path, and a list has choices.
    """
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.set_defaults(parts=[], error=parser.error, default_of=parser.get_default)
    if parts:
        parser.add_argument("parts", nargs="*", help=f"some of {', '.join(parts)}; all by default")
    for name, given in defaults.items():
        default, text = given if isinstance(given, tuple) else (given, SHARED.get(name, ""))
        if isinstance(default, list):
            how = {"type": type(default[-1]), "default": default[0], "choices": list(filter(None, default))}
        else:
            special = {"action": "store_true"} if default is False else {"type": Path} if default is Path else None
            how = special or {"type": type(default), "default": default}
        parser.add_argument(f"--{name.replace('_', '-')}", help=f"{text} (default: %(default)s)", **how)
    options = parser.parse_args()
    if unknown := set(options.parts) - set(parts):
        parser.error(f"{min(unknown)} is none of {', '.join(parts)}")
    options.parts = options.parts or list(parts)
    return options
