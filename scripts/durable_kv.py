"""The earlier place of `dashboard.course.durable_kv`, as a module and as a script."""

import runpy
import sys
from importlib import import_module

if __name__ == "__main__":
    runpy.run_module("dashboard.course.durable_kv", run_name="__main__")
else:
    sys.modules[__name__] = import_module("dashboard.course.durable_kv")
