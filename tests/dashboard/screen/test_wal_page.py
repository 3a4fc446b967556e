"""The WAL page goes to an entry, and stays there."""

import pytest

from dashboard.presenter.pages.messages.followed_write import Write
from dashboard.presenter.view import Sought


@pytest.mark.parametrize(
    ("typed", "sought"),
    [
        ("1,377", Sought(0, 1377)),
        ("colour", Sought(0, key=b"colour")),
        ("key 42", Sought(0, key=b"42")),
        ("", None),
    ],
)
def test_the_user_names_an_index_or_a_key_and_g_follows_again(rig, typed, sought):
    rig.press("w", "slash")
    rig.controller.answer(typed)
    assert rig.controller.view.sought == sought
    rig.press("G")
    assert (rig.controller.view.page, rig.controller.view.sought) == ("wal", None)


def test_the_page_opens_at_the_followed_write(rig):
    rig.runner.writer.write = Write("colour=blue", 0, index=57)
    rig.press("w")
    assert rig.controller.view.sought == Sought(0, 57)
    rig.press("escape", "w")
    assert rig.controller.view.sought is None
