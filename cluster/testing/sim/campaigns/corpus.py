"""The corpus: seeds that are worth keeping, because each reached something that no other seed reached.

A corpus file is JSON:

    {"schema": "raftdeck.sim-corpus/2", "seeds": [
       {"profile": "swarm", "seed": 17, "turns": [[role, what came, role]],
        "faults": [[kind, phase]], "marks": {"TORN_TAIL": 1}}]}

Each entry lists what its seed was the first to reach, within its profile. A run first replays the seeds of
its profile. Then it runs new seeds, and adds those that reach something new.

If plans are drawn in another way, every seed gives another run. Then a replay lists again what each seed
reaches, `minimal` removes seeds that reach nothing new, and new seeds replace them.
"""

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, get_args

from cluster.testing.sim.campaigns.campaign import Campaign, SeedFailure
from cluster.testing.sim.campaigns.conversion import read_document, write_document
from cluster.testing.sim.campaigns.parallel import Jobs, Task, run_task, spread
from cluster.testing.sim.checks.coverage import Coverage
from cluster.testing.sim.world.plan import Profile

CORPUS_SCHEMA: Final = "raftdeck.sim-corpus/2"
_SHOWN_MAX: Final = 100
_PROFILES: Final = get_args(Profile)

OnPart = Callable[[Campaign, list[SeedFailure]], object]
"""Called with the sum so far, and the new failures."""


class CorpusError(ValueError):
    """The file is not a corpus. The text names the file and the reason."""


@dataclass(slots=True)
class Kept:
    """One seed, and the coverage that earlier seeds of its profile did not have."""

    profile: Profile
    seed: int
    brought: Coverage


@dataclass(slots=True)
class Corpus:
    """The kept seeds, in the order of their replay."""

    seeds: list[Kept] = field(default_factory=list)

    def of(self, profile: Profile) -> list[int]:
        """Return the seeds of a profile."""
        return [kept.seed for kept in self.seeds if kept.profile == profile]

    def profiles(self) -> list[Profile]:
        """Return the profiles that have seeds, in the order of their first one."""
        return list(dict.fromkeys(kept.profile for kept in self.seeds))

    def put(self, profile: Profile, kept: Sequence[Kept]) -> None:
        """Replace the seeds of a profile."""
        self.seeds = [other for other in self.seeds if other.profile != profile] + list(kept)


def read_corpus(path: Path) -> Corpus:
    """Read a corpus. A missing file is an empty corpus. Raises CorpusError, OSError."""
    if path.exists() and not path.is_file():
        raise CorpusError(f"{path}: not a regular file")
    try:
        document = read_document(path, CORPUS_SCHEMA, CorpusError)
        return Corpus([_kept(entry) for entry in document["seeds"]])
    except FileNotFoundError:
        return Corpus()
    except CorpusError:
        raise
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError) as error:
        what = repr(error)[:_SHOWN_MAX]
        raise CorpusError(f"{path}: not a seed corpus file ({what}); give another file") from None


def _kept(entry: Any) -> Kept:
    profile, seed = entry["profile"], entry["seed"]
    if profile not in _PROFILES or type(seed) is not int:
        raise ValueError(f"profile {profile!r}, seed {seed!r}")
    return Kept(profile, seed, Coverage.decode(entry))


def write_corpus(path: Path, corpus: Corpus) -> None:
    """Write a corpus, whole or not at all. Raises `CommandError`."""
    lines = [
        json.dumps({"profile": kept.profile, "seed": kept.seed, **kept.brought.encode()})
        for kept in corpus.seeds
    ]
    body = ",\n".join(lines)
    write_document(path, f'{{"schema": "{CORPUS_SCHEMA}", "seeds": [\n{body}\n]}}\n')


def replay(
    profile: Profile, seeds: Iterable[int], jobs: Jobs, on_part: OnPart
) -> tuple[Campaign, dict[int, Coverage]]:
    """Run seeds; return their sum, and the whole coverage of each seed."""
    total = Campaign()
    parts: dict[int, Campaign] = {}

    def take(seeds: Sequence[int], part: Campaign) -> bool:
        parts[seeds[0]] = part
        total.merge(part)
        on_part(total, part.failures)
        return True

    wanted = list(dict.fromkeys(seeds))
    spread(((profile, [seed], False) for seed in wanted), jobs, take)
    return total, {seed: parts[seed].coverage for seed in wanted}


def grow(
    corpus: Corpus, path: Path, task: Task, jobs: Jobs, on_part: OnPart, *, fail_fast: bool = False
) -> Campaign:
    """Run fresh seeds, and save those that increase the coverage of the corpus.

    The file is written each time. Returns the sum over the fresh seeds; its coverage includes that of
    the corpus. Raises `CommandError`.
    """
    profile = task.profile
    assert isinstance(profile, str), "a user's program has no coverage"
    known = Coverage()
    for kept in corpus.seeds:
        if kept.profile == profile:
            known.merge(kept.brought)
    there = set(corpus.of(profile))

    def keep(total: Campaign, failed: list[SeedFailure]) -> None:
        new = [seed for seed in total.corpus if seed not in there]
        there.update(new)
        corpus.seeds += [Kept(profile, seed, total.brought[seed]) for seed in new]
        if new:
            write_corpus(path, corpus)
        on_part(total, failed)

    return run_task(task, jobs, keep, fail_fast=fail_fast, known=known)


def in_order(profile: Profile, reached: Mapping[int, Coverage]) -> list[Kept]:
    """Return seeds in order, each with the coverage that it adds to the earlier ones."""
    known = Coverage()
    found = []
    for seed, coverage in reached.items():
        found.append(Kept(profile, seed, coverage.beyond(known)))
        known.merge(coverage)
    return found


def minimal(profile: Profile, reached: Mapping[int, Coverage]) -> list[Kept]:
    """Return a small set of seeds with the same total coverage.

    The seed that adds most comes next (set cover). If two seeds add the same, the lower one comes first.
    So the same seeds give the same corpus.
    """
    known = Coverage()
    found: list[Kept] = []
    left = dict(reached)
    while left:
        news = {seed: coverage.beyond(known) for seed, coverage in left.items()}
        best = min(news, key=lambda seed: (-news[seed].size, seed))
        if not news[best].size:
            break
        found.append(Kept(profile, best, news[best]))
        known.merge(left.pop(best))
    return found


def minimise(corpus: Corpus, path: Path, jobs: Jobs, on_part: OnPart) -> Campaign:
    """Replay every profile, and keep only the seeds that are needed for the coverage.

    Returns the sum. Raises `CommandError`.
    """
    total = Campaign()
    for profile in corpus.profiles():
        part, reached = replay(profile, corpus.of(profile), jobs, on_part)
        few = minimal(profile, reached)
        # A failing seed covers little, because it ends early. It is kept, because it shows the failure.
        failed = {each.seed for each in part.failures} - {kept.seed for kept in few}
        corpus.put(profile, few + [Kept(profile, seed, reached[seed]) for seed in sorted(failed)])
        total.merge(part)
    write_corpus(path, corpus)
    return total
