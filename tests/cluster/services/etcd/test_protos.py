"""The messages that raftdeck declares itself."""

import gc
import weakref

from cluster.services.etcd.protos import ELECTION, HEALTH, LOCK, message_class


def test_no_message_class_is_ever_collected():
    """A thread that asks protobuf for a class during its collection crashes the process."""
    classes = {
        name: weakref.ref(message_class(service, name))
        for service in (ELECTION, HEALTH, LOCK)
        for name in service.file.message_types_by_name
    }
    gc.collect()
    assert [name for name, reference in classes.items() if reference() is None] == []
