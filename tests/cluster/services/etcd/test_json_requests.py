"""What a port refuses in JSON."""

import pytest
from aetcd.rpc import rpc_pb2 as pb

from cluster.services.etcd.json_requests import message_of


@pytest.mark.parametrize("field", ["limit", "sort_order"])
@pytest.mark.parametrize("value", [1.0, "+1", "01", " 1"])
def test_a_loosely_spelt_number_is_refused(field, value):
    assert getattr(message_of(pb.RangeRequest, {field: 1}), field) == 1
    with pytest.raises(ValueError, match=r"plain digits|unknown value"):
        message_of(pb.RangeRequest, {field: value})
