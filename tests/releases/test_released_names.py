"""No name without an underscore that a release had disappears unnoticed."""

import pytest

from tests.releases import names
from tests.releases.history import skip_without

PLANTED = """
NUMBERED = LIMIT = _PRIVATE = 1
class _Base:
    def inherited(self): ...
class NodeNames(_Base):
    def __init__(self): self.zero = self.size = 0
    def digit(self, number): ...
    def join(self, separator, nodes): ...
    def number(self, name=""): ...
    def renamed(self, word): ...
"""


@pytest.mark.long("extended")
def test_every_released_name_works_or_is_listed_as_gone():
    planted = names.modules_of({"cluster/system/names.py": PLANTED, "cluster/nothing.py": ""})
    assert {x.rpartition(":")[2].removeprefix("NodeNames") for x in names.lost(planted)} == {
        "cluster.nothing", "LIMIT", ".inherited", ".size", ".digit(number)", ".join(#)", ".number(+name)",
    }, "the comparison must notice each kind of loss"  # fmt: skip
    lost = set()
    for commit in names.COMMITS:
        skip_without(commit)
        lost |= names.lost(names.released(commit))
    assert sorted(lost - names.explained()) == [], "give each a row in wal/common/moved.py"
    assert sorted(names.explained() - lost) == [], "these work again; remove them from gone.txt"
