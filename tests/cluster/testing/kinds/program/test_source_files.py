"""`--bin` with the source of a compiled program says how to build it."""

import pytest

from cluster.common.exits import UsageError
from cluster.kinds.program.find import guest_command


@pytest.mark.parametrize(
    ("name", "said"),
    [
        ("node.go", "go build -o node.wasm node.go"),
        ("node.rs", "cargo build --release"),
        ("node.c", "cc -o node node.c"),
        ("node.cpp", r"c\+\+ -o node node.cpp"),
        ("node.cxx", r"c\+\+ -o node node.cxx"),
        ("node.py", r"chmod \+x node.py"),
    ],
)
def test_a_file_that_cannot_run_gets_the_remedy_for_its_language(name, said, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / name).write_text("source")
    with pytest.raises(UsageError, match=said):
        guest_command([name], 1)
