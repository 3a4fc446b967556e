"""The adapter's command: `python __main__.py PACKAGES SCRIPT|-m MODULE ARGUMENTS`.

If the interpreter has no gevent, the adapter tries raftdeck's, in the directory PACKAGES.
"""

import importlib
import os
import sys
import types

if __name__ == "__main__":
    # This skips the packages above it: they need raftdeck's dependencies, and the program may have its own `cluster`.
    # So the modules of this package import each other relatively.
    name = "raftdeck_adapter"
    package = sys.modules[name] = types.ModuleType(name)
    package.__path__ = [os.path.dirname(__file__)]
    importlib.import_module(f"{name}.lives").main()
