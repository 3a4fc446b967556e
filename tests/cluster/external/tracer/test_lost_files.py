"""A cut names each file that it has changed, and the sync that was missing."""

import pytest

from cluster.external.tracer import pending
from tests.cluster.external.tracer.rig import run


@pytest.mark.process
@pytest.mark.long(1)
def test_each_changed_file_is_named_as_it_is_called_after_the_cut(disk):
    for name in ("appended", "removed"):
        (disk.root / name).write_text("old")
    run(disk, """
        open("draft", "w").write("on")
        os.rename("draft", "flags")
        os.fsync(os.open(".", os.O_RDONLY))
        open("appended", "a").write("new")
        open("passing", "w").write("x")
        os.unlink("passing")
        os.unlink("removed")
        os.mkdir("later")
    """)  # fmt: skip
    disk.close()
    files = []
    pending.cut(disk.root, disk.side, tell=files.extend)
    assert [one.text for one in files] == [
        "flags is empty: no sync of the file followed `write 2 bytes to draft at 0`",
        "appended has 3 of 6 bytes: no sync of the file followed `write 3 bytes to appended at 3`",
        "removed is back: no sync of its directory followed `unlink removed`",
        "later is missing: no sync of its directory followed `mkdir later`",
    ]
