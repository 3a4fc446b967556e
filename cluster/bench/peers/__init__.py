"""etcd and PySyncObj under the scenarios and judges of `raftdeck test`. Begin with `chaos`."""
