"""The pytest plugin: the fixture `raftdeck`. pytest finds it wherever raftdeck is installed.

    def test_my_app(raftdeck):
        with raftdeck.cluster(5) as cluster:
            cluster.net.isolate("leader")

pytest loads this module in every run, so it imports nothing of raftdeck before a test asks for the fixture.
A project with its own module `cluster` can run all tests that do not ask for it.
"""

from __future__ import annotations

import random
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from .names import REMEDY, hidden, shared

if TYPE_CHECKING:
    from cluster.chaos.deck import Deck


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options of the plugin."""
    group = parser.getgroup("raftdeck")
    group.addoption("--raftdeck-seed", type=int, metavar="N", help="seed of all clusters [random]")
    group.addoption("--raftdeck-out", type=Path, metavar="DIR", help="keep reports here [tmp_path]")


@pytest.fixture
def raftdeck(request: pytest.FixtureRequest, tmp_path: Path) -> Deck:
    """Start real clusters that a test can break: `raftdeck.cluster(5)`, `.etcd(3)`, `.kafka(3)`, `.play(FILE)`."""
    if problems := hidden() or shared():
        text = f"the fixture `raftdeck` cannot work here: {'; '.join(problems)}; {REMEDY}"
        pytest.fail(text, pytrace=False)
    from cluster.chaos.deck import Deck

    seed, out = (request.config.getoption(f"--raftdeck-{name}") for name in ("seed", "out"))
    seed = random.SystemRandom().randrange(1_000_000) if seed is None else seed
    return Deck(request.config.invocation_params.dir / (out or tmp_path), request.node.name, seed)
