"""Which records the sources keep for the page of messages."""

from dataclasses import replace

import pytest

from cluster.emulator.status.messages import MessageRecord
from dashboard.sources.messages import FAMILY_MAX, newest


@pytest.mark.parametrize("shown", [0, 3])
def test_other_groups_displace_nothing_of_the_group_on_the_page(shown):
    records = [
        MessageRecord(
            sequence=n, at_us=n, kind="commit", sender="n1", family="appends", group=group
        )
        for n, group in enumerate([shown, *[1] * (FAMILY_MAX + 50)])
    ]
    assert [one.group for one in newest(records, shown)] == [shown, *[1] * FAMILY_MAX]


def test_the_page_asks_for_its_group_live_and_in_the_past(rig, monkeypatch):
    asked = []
    monkeypatch.setattr(
        rig.source, "messages", lambda _=None, *, group=0: asked.append(group) or []
    )
    rig.press("M")
    rig.press("space")
    rig.controller.view = replace(rig.controller.view, group=3)
    asked.clear()
    assert rig.controller.traffic is not None
    assert asked == [3, 3]
