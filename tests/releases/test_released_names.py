"""The releases up to c2ccc13 keep their internal names. A newer internal name gets no alias."""

import pytest

from tests.releases import names
from tests.releases.history import skip_without
from wal.common.moved import MOVED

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


@pytest.mark.long(30, core=True)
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


@pytest.mark.long(3, core=True)
def test_every_alias_serves_a_documented_name_or_one_of_a_release_up_to_c2ccc13():
    assert names.COMMITS[-1] == "c2ccc13", "later releases promise only the documented interface"
    for commit in names.COMMITS:
        skip_without(commit)
    needed = {
        "wal.sparse": "wal.thin",
        "wal.thin": "wal.thinner",
        "wal.thin:SparseGroupLog": "wal.group_log",
        "wal.log:Log.flush": "wal.log:Log.sync",
    }
    needless = {
        "wal.plain_guard": "wal.other",
        "wal.log:Log.disown": "wal.log:Log.leave",
        "node.runtime:Shared": "node.assembly",
    }
    assert names.needless(MOVED) == [], "these are internal and newer; remove their rows"
    assert names.needless(MOVED | needed | needless) == [*needless]
