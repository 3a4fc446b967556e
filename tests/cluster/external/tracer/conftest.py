import pytest

from tests.cluster.external.tracer.rig import watched


@pytest.fixture
def disk(tmp_path):
    with watched(tmp_path) as made:
        yield made
