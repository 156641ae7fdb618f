"""Searches for schedules that break the protocol, or that notice its mutants."""

import argparse
import sys

from tests.property.commit_model.mutants import MUTANTS
from tests.property.commit_model.schedules import THEMES, run


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--schedules", type=int, default=30_000, help="of each theme, or at most for each mutant")
    parser.add_argument("--mutants", action="store_true", help="print the table of mutants with seeds that notice them")
    arguments = parser.parse_args()
    seeds, failed = range(arguments.schedules), False
    if arguments.mutants:
        for mutant, (theme, former, violation) in MUTANTS.items():
            seed = next((seed for seed in (former, *seeds) if run(theme, seed, mutant) == violation), None)
            print(f'    "{mutant}": ("{theme}", {seed}, "{violation}"),', flush=True)
            failed |= seed is None
    else:
        for theme in THEMES:
            wrong = {seed: violation for seed in seeds if (violation := run(theme, seed))}
            print(f"{theme}: {wrong or 'clean'}", flush=True)
            failed |= bool(wrong)
    return failed


if __name__ == "__main__":
    sys.exit(main())
