"""Plays the same seeded episode on a port and on the real server, and compares their answers.

An episode is a generator. It gets a cluster and a `Random`, sends requests, injects faults, and yields a label and an
answer for each observation. It names nodes by their roles, and leaves ids, addresses and times out of both.
"""

import re
import traceback
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from random import Random

from cluster.testing.fixture import Deck

MISSING = "(not observed)"


@dataclass(frozen=True)
class Episode:
    """What happens to one fresh cluster. The settings are arguments of `Deck.cluster`."""

    play: Callable
    nodes: int = 3
    settings: Mapping = field(default_factory=dict)
    real_settings: Mapping = field(default_factory=dict)
    port_settings: Mapping = field(default_factory=dict)


@dataclass(frozen=True)
class Difference:
    label: str
    real: object
    port: object

    def __str__(self):
        return f"{self.label:.400}\n    real: {self.real!s:.600}\n    port: {self.port!s:.600}"


@dataclass(frozen=True)
class Known:
    """A difference that stays. `label`, `real` and `port` are patterns, which must all be found."""

    manual: str
    """Its item in the manual's list "What still passes wrongly". Several rows may share one."""
    label: str
    real: str = ""
    port: str = ""
    passes_wrongly: bool = True
    """If false, `manual` is a phrase anywhere on the page."""

    def explains(self, difference):
        texts = difference.label, str(difference.real), str(difference.port)
        return all(map(re.search, (self.label, self.real, self.port), texts, strict=False))


@dataclass(frozen=True)
class System:
    api: str
    version: str
    provided: Callable
    """A context manager of `tests.support.pinned`."""
    episodes: Mapping[str, Episode]
    known: Sequence[Known]


@dataclass
class Outcome:
    comparisons: int = 0
    known: Counter = field(default_factory=Counter)
    unexplained: list = field(default_factory=list)
    errors: list = field(default_factory=list)
    """The traceback of each side that did not reach the end of its episode."""

    @property
    def agrees(self):
        return self.comparisons > 0 and not self.unexplained and not self.errors

    def __add__(self, other):
        return Outcome(**{name: value + vars(other)[name] for name, value in vars(self).items()})

    def counts(self):
        known, new = self.known.total(), len(self.unexplained)
        line = f"{self.comparisons} comparisons, {known + new} differences ({known} known, {new} unexplained)"
        return line + (f", {len(self.errors)} unfinished" if self.errors else "")

    def __str__(self):
        return "\n".join([*map(str, self.unexplained), *self.errors, self.counts()])


def judge(real, port, known):
    """Compare two lists of observations. The nth use of a label is paired with its nth use on the other side."""
    real, port, outcome = _numbered(real), _numbered(port), Outcome()
    for key in real | port:
        outcome.comparisons += 1
        pair = Difference(key[0], real.get(key, MISSING), port.get(key, MISSING))
        if pair.real == pair.port:
            continue
        if row := next((row for row in known if row.explains(pair)), None):
            outcome.known[row] += 1
        else:
            outcome.unexplained.append(pair)
    return outcome


def _numbered(observations):
    uses, answers = Counter(), {}
    for label, answer in observations:
        uses[label] += 1
        answers[label, uses[label]] = answer
    return answers


def compare(system, name, seed, home):
    """Play one episode on both sides at the same time. Call it inside `system.provided()`."""
    episode, errors = system.episodes[name], []

    def observe(side, **settings):
        observations, start = [], getattr(Deck(home / "runs", side, seed), system.api)
        try:
            with start(episode.nodes, **{**episode.settings, **settings}) as cluster:
                for label, answer in episode.play(cluster, Random(f"{name} {seed}")):
                    observations.append((f"{name}: {label}", answer))
        except Exception:  # the observations so far often explain it
            errors.append(f"{name}, seed {seed}, {side}: {traceback.format_exc()}")
        return observations

    with ThreadPoolExecutor() as pool:
        real = pool.submit(observe, "real", real=True, **episode.real_settings)
        port = pool.submit(observe, "port", **episode.port_settings)
    sides = real.result(), port.result()
    reached = min(map(len, sides)) if errors else None
    return judge(*(side[:reached] for side in sides), system.known) + Outcome(errors=errors)
