"""Tells Ray the address of its host. Otherwise it finds it by connecting a UDP socket to a public DNS server.

Ray does that even with `--node-ip-address`, and has no setting against it.
"""

import os
import sys
from importlib.machinery import PathFinder, SourceFileLoader


class Loader(SourceFileLoader):
    def exec_module(self, module):
        super().exec_module(module)
        assert hasattr(module, "node_ip_address_from_perspective"), "read this Ray's source again"
        module.node_ip_address_from_perspective = lambda address=None: os.environ["HOST_ADDRESS"]


class Finder:
    @staticmethod
    def find_spec(name, path, target=None):
        if name != "ray._private.services":
            return None
        spec = PathFinder.find_spec(name, path)
        spec.loader = Loader(name, spec.origin)
        return spec


sys.meta_path.insert(0, Finder)
