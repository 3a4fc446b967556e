"""`raftdeck bench etcd`: the speed of the gateway, and a million keys on every engine."""
