"""The disk of a node that runs a program or a server."""

import pytest

from cluster.external.tracer.host_disk import HostDisk
from node.config import NodeConfig
from node.transport.admin import AdminError


@pytest.mark.parametrize("wrong", [{"sync_delay_us": -1}, {"disk": "0iops"}])
def test_a_wrong_setting_is_named_and_the_disk_stays_as_it_was(tmp_path, wrong):
    disk = HostDisk(NodeConfig("0" * 32, "test", 1, (1,), tmp_path, tmp_path))
    usual = {"sync_delay_us": 0, "disk": ""}
    assert disk.tune(usual | {"disk": "1MB/s"}, 0)
    with pytest.raises(AdminError, match=f"tune: {next(iter(wrong))}"):
        disk.tune(usual | wrong, 0)
    assert disk.faults.emulated.is_on
    assert disk.tune(usual, 0)
    assert not disk.faults.emulated.is_on
