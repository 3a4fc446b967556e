"""The ext4-like model agrees with a real kernel: it has every state that ext4 leaves, and ext4 shows its rules.

The suite has a program for each of these rules, and the real ext4 must show it:

| ext4 can leave | because, in Linux's `fs/ext4/` |
|---|---|
| an overwrite that is torn, or ahead of earlier overwrites and names | `ext4_bio_write_page` writes data in place, outside the journal |
| a name without an earlier append | blocks and length wait for the writeback (`ext4_da_write_end`) |
| a part of an append, up to a page | `mpage_map_and_submit_extent` raises the length to the pages that it has submitted |
| zeros in a new page | the block counts as unwritten until `ext4_end_io_end` |
| zeros in the old last page | `ext4_da_write_end` raises the length at once, and no commit waits for the data |
| new data with the old length | `ext4_sync_file` writes the data before it commits the journal |
| the zeros of a truncation with the old length | `ext4_block_truncate_page` writes them before the commit |
| zeros after a rename over a file | `ext4_alloc_da_blocks` starts the write, and does not wait |
| an empty file after an exchange, or a rename to a free name | only `ext4_rename` calls that function, and only if it replaces a file |
| an old name after a sync of the file | `ext4_fsync_journal` commits only the inode's last transaction; for `fdatasync`, the last one that changed its blocks or length |
"""

import itertools
import os

import pytest

from tests.cluster.external.tracer.real_ext4 import machine
from tests.cluster.external.tracer.real_ext4.programs import RULES, random_program
from tests.cluster.external.tracer.real_ext4.witness import Watched
from tests.support.suites import sized

pytestmark = [
    pytest.mark.process,
    pytest.mark.long(10),
    pytest.mark.needs("kernel"),
    pytest.mark.tracing,
    pytest.mark.x86_64,  # this machine's compiler builds the guest's program
    pytest.mark.timeout(1800),
]

FIRST_SEED = int(os.environ.get("TEST_FIRST_SEED", "1"))
PROGRAMS_PER_BOOT = sized(12, 60)
TRIES = 6
"""Some rules need a commit to overtake a write, or the right sectors to tear."""
FURTHER_TRIES = 36
"""The zeros after a rename show in about a third of the tries, so six of them miss in one run of eleven."""


@pytest.fixture(scope="module")
def runner(tmp_path_factory):
    machine.need_tools()
    return machine.build(tmp_path_factory.mktemp("runner"))


@pytest.fixture(scope="module")
def seen(runner, tmp_path_factory):
    """The states that the program of each rule has left."""

    def states_of(programs):
        return machine.real_states(tmp_path_factory.mktemp("rules"), runner, programs)

    states = iter(states_of([rule.steps for rule in RULES.values() for _ in range(TRIES)]))
    found = {name: [x for _ in range(TRIES) for x in next(states)] for name in RULES}
    for name, rule in RULES.items():
        if not shows(rule, found[name]):
            found[name] += itertools.chain(*states_of([rule.steps] * FURTHER_TRIES))
    return found


def shows(rule, states):
    return any(
        syncs == rule.syncs and all(state.get(path) == x for path, x in rule.leaves.items())
        and all(path not in state for path, x in rule.leaves.items() if x is None)
        for syncs, state in states
    )  # fmt: skip


def shown(state):
    def runs(content):
        return " ".join(
            f"{len(list(x))}×{chr(k) if k else 0}" for k, x in itertools.groupby(content)
        )

    return {path: runs(content) for path, content in sorted(state.items()) if content is not None}


def lacking(home, runner, steps, states, version=2):
    watched = Watched(home, runner, steps, version)
    return [(syncs, shown(state)) for syncs, state in states if not watched.allows(syncs, state)]


@pytest.mark.long(30)
@pytest.mark.parametrize("boot", range(2))
def test_the_model_has_every_state_that_ext4_leaves_of_random_programs(boot, runner, tmp_path):
    first = FIRST_SEED + boot * PROGRAMS_PER_BOOT
    programs = {seed: random_program(seed) for seed in range(first, first + PROGRAMS_PER_BOOT)}
    states = machine.real_states(tmp_path, runner, list(programs.values()))

    wrong = {}
    for (seed, steps), found in zip(programs.items(), states, strict=True):
        assert found
        if lacks := lacking(tmp_path / f"seed-{seed}", runner, steps, found):
            wrong[seed] = lacks
            print(f"seed {seed}", *steps, "the model lacks, after so many syncs:", *lacks, sep="\n")
    print(f"{len(programs)} programs have left {sum(map(len, states))} states")
    assert not list(wrong)
    assert sum(map(len, states)) > 5 * len(programs)


@pytest.mark.parametrize("name", RULES)
def test_ext4_shows_a_rule_of_the_model(name, seen, runner, tmp_path):
    rule = RULES[name]
    assert shows(rule, seen[name]), [(syncs, shown(state)) for syncs, state in seen[name]]
    assert not lacking(tmp_path, runner, rule.steps, seen[name])


@pytest.mark.parametrize(
    "name",
    [
        "a header overtakes a greater length",
        "an append into the last block leaves zeros",
        "a rename over a file leaves zeros",
        "the zeros of a truncation overtake its length",
        "fdatasync does not store a rename",
    ],
)
def test_ext4_contradicts_the_first_version_of_the_model(name, seen, runner, tmp_path):
    assert lacking(tmp_path, runner, RULES[name].steps, seen[name], version=1)
