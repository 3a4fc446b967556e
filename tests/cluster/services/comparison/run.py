"""Compares the ports with the real servers: python -m tests.cluster.services.comparison.run SEED...

An episode is a generator that gets a fresh cluster and yields labelled answers. The seed chooses requests and victims,
but not the timing, so an episode waits until a state holds before it asks. The tests run each episode with one seed.
"""

import argparse
import sys
from importlib import import_module

import pytest

from tests.cluster.services.comparison.frame import Outcome, compare
from tests.support.homes import fresh_home

APIS = ("etcd", "kafka")


def play(system, names, seeds):
    """Print the differences and the counts. Return whether the table of known differences is right."""
    total = Outcome()
    with system.provided():
        for seed in seeds:
            for name in names or system.episodes:
                with fresh_home() as home:
                    outcome = compare(system, name, seed, home)
                print(f"--- {system.api} {name}, seed {seed}\n{outcome}", flush=True)
                total += outcome
    for row, count in total.known.items():
        print(f"known, {count} times: {row.manual}")
    unseen = [] if names else [row for row in system.known if row not in total.known]
    for row in unseen:
        print(f"listed as known, but not seen: {row.label}")
    print(f"{system.api} {system.version}: {total.counts()}")
    return total.agrees and not unseen


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("seeds", metavar="SEED", type=int, nargs="+")
    parser.add_argument("--api", choices=APIS, help="only this system")
    parser.add_argument("--episode", action="append", default=[], help="only these episodes")
    options = parser.parse_args()
    apis = [options.api] if options.api else APIS
    systems = [import_module(f"{__package__}.{api}.system").SYSTEM for api in apis]
    for system in systems:
        if set(options.episode) - set(system.episodes):
            parser.error(f"--api {system.api} has the episodes {', '.join(system.episodes)}")
    try:
        results = [play(system, options.episode, options.seeds) for system in systems]
    except pytest.skip.Exception as missing:
        parser.error(str(missing))
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
