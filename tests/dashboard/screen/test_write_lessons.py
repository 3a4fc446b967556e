"""The lessons on engines and on a write's time in a real terminal: the laboratory shows what the captions say."""

import pytest

from tests.dashboard.screen.presenting import presented

pytestmark = [pytest.mark.process, pytest.mark.long(100), pytest.mark.timeout(900)]


def turn_to(terminal, command):
    """Go on to the result of a command. The caption has its line long before the slide is complete."""
    shown = terminal.await_text(r"· (\d+[a-z]?) of \d+ +n: next *\n", 400)[1]
    while f"$ raftdeck {command}" not in terminal.text:
        terminal.press("n")
        for _ in range(2):  # a half painted row has the new number, and still the old hint
            found = terminal.await_text(rf"· (?!{shown} )(\d+[a-z]?) of \d+ +n: next *\n", 400)
            terminal.pump(0.2)
        shown = found[1]


def test_the_class_sees_each_engine_take_space_and_lose_nothing(tmp_path):
    with presented("changing-the-engine", tmp_path, (80, 24)) as terminal:
        for engine in ("lmdb", "rocksdb", "ledger"):
            turn_to(terminal, f"tune --engine {engine}")
            space = terminal.await_text(rf"tune --engine {engine}[\s\S]*· space [^→]+→ (\S+) MB")[1]
            assert float(space.replace(",", "")) > 0
            terminal.await_text(rf"│ engines' space .*→ +{space} MB")
        turn_to(terminal, "status")
        terminal.await_text(r"Measured: no\.")
        terminal.press("qy")
        assert terminal.ends() == 0, terminal.said


def test_the_class_sees_each_delay_in_its_own_part(tmp_path):
    with presented("where-time-goes", tmp_path, (80, 24)) as terminal:
        for command, part, least_ms in (
            ("tune --sync-ms 4", "fsync", 4),
            ("tune --writers 1 --sync group --sync-ms 0 --wait-ms 50", "queue", 49),
            ("net delay all --by 20ms", "network", 40),
        ):
            turn_to(terminal, command)
            ms = terminal.await_text(r"Measured: ([\d.]+) ms")[1]
            assert float(ms) >= least_ms
            terminal.await_text(rf"A write's \S+ ms .*\n.* {part} {ms} ")
        terminal.press("qy")
        assert terminal.ends() == 0, terminal.said
