"""Tab completion: what raftdeck offers, and the same in real shells."""

import os
import sys
from pathlib import Path

import pytest
from click.shell_completion import ShellComplete

from cluster.common.files.paths import default_data_dir, run_dir_of
from dashboard.cli.main import raftdeck
from tests.support.terminal import Terminal
from tests.support.tools import need

pytestmark = pytest.mark.process

SHELLS = {
    "bash": (["bash", "--norc", "-i"], 'eval "$(raftdeck completion bash)"'),
    "zsh": (["zsh", "-f"], 'autoload compinit; compinit -u; eval "$(raftdeck completion zsh)"'),
    "fish": (["fish", "--no-config"], "raftdeck completion fish | source"),
}
COMPLETED = {
    "sna": "snapshot",
    "net isol": "net isolate",
    "up --deta": "up --detach",
    "test one-w": "test one-way-leader",
    "status --cluster orc": "status --cluster orchard",
    "replay orc": "replay orchard",
    "node kill n1,mino": "node kill n1,minority",
}


@pytest.fixture(autouse=True)
def _orchard(home: Path) -> None:
    default_data_dir("orchard").mkdir(parents=True)


def offered(line: str) -> list[str]:
    *words, begun = line.split(" ")
    completer = ShellComplete(raftdeck, {}, "raftdeck", "_RAFTDECK_COMPLETE")
    return [item.value for item in completer.get_completions(words, begun)]


def test_verbs_options_clusters_scenarios_and_nodes_are_offered():
    for line, whole in COMPLETED.items():
        assert offered(line) == [whole.split()[-1]]
    assert {"ls", "prune"} <= set(offered("runs "))
    run_dir_of("orchard").parent.mkdir(mode=0o700)
    run_dir_of("orchard").mkdir()
    (run_dir_of("orchard") / "n7.json").touch()
    assert offered("node pause n") == ["newest", "n7"]
    assert offered("node pause --cluster other n") == ["newest"]


def test_a_wrong_line_raises_nothing():
    assert offered("nonsense x") == offered("load --seconds nan x") == []


@pytest.mark.long(10)
@pytest.mark.parametrize("shell", SHELLS)
def test_tab_completes_in_a_real_shell(shell: str, home: Path):
    need(shell)
    command, setup = SHELLS[shell]
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    terminal = Terminal(command, size=(200, 50), HOME=str(home), PATH=path)
    try:
        terminal.press(f"cd; touch plan.toml; {setup}; echo ready$HOME\n")
        terminal.await_text(f"ready{home}")
        for line, whole in (COMPLETED | {"test pla": "test plan.toml"}).items():
            terminal.press(f"raftdeck {line}\t")
            terminal.await_text(f"raftdeck {whole}", 30)
            terminal.press("\x15")  # Ctrl-U clears the line
    finally:
        terminal.close()
