"""What only a strict port refuses in JSON."""

import pytest
from aetcd.rpc import rpc_pb2 as pb

from cluster.gateways.etcd.json_requests import RequestReader


@pytest.mark.parametrize("field", ["limit", "sort_order"])
@pytest.mark.parametrize("value", [1.0, "+1", "01"])
def test_a_loosely_spelt_number_is_accepted_only_without_strict(field, value):
    request = RequestReader(strict=False).message(pb.RangeRequest, {field: value})
    assert getattr(request, field) == 1
    with pytest.raises(ValueError, match=r"plain digits|unknown value"):
        RequestReader(strict=True).message(pb.RangeRequest, {field: value})
