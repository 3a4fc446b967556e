"""A desk over scripted frames, hands that note what they were asked, and a clock that is set."""

import pytest

from tests.dashboard.rig import Rig


@pytest.fixture
def rig():
    return Rig()


@pytest.fixture
def make_rig():
    return Rig
