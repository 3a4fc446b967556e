"""The lessons on sweeps and on DLog in a real terminal: the laboratory shows what the captions say."""

import re

import pytest

from tests.dashboard.screen.presenting import presented, slides

pytestmark = [pytest.mark.process, pytest.mark.long(100), pytest.mark.timeout(900)]


@pytest.mark.parametrize("size", [(80, 24), (120, 36)], ids=str)
def test_the_sweep_of_nodes_draws_the_figures_of_its_caption(tmp_path, size):
    medians = []
    with presented("sweep", tmp_path, size) as terminal:
        for text in slides(terminal):
            if "NODES  MB/S" in text:
                medians = re.findall(r"^\W*([357]) +([\d.]+) +[\d.]+ to", text, re.MULTILINE)
                for nodes, median in medians:
                    terminal.await_text(rf"││ {nodes} +{median}  [\d.]+ to")
                terminal.await_text(r"9 runs[\s\S]*●[\s\S]*●[\s\S]*●")
    assert [nodes for nodes, _ in medians] == ["3", "5", "7"]


@pytest.mark.parametrize("size", [(80, 24), (120, 36)], ids=str)
def test_the_class_sees_the_disk_of_the_sequencer_fall_idle(tmp_path, size):
    bars = {"are its copyset": "━", "a small checkpoint": "─", "is idle again": "─"}
    seen = set()
    with presented("dlog", tmp_path, size) as terminal:
        for text in slides(terminal):
            for words in (words for words in bars if words in text):
                sequencer = re.search(r"sequencers: (n\d)", text)[1]
                terminal.await_text(rf"{sequencer} +sequencer +{bars[words]}{{4}}")
                seen.add(words)
    assert seen == bars.keys()
