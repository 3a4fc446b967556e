"""Where modules and names have moved: the one table of old paths, for all packages.

    "old.module": "new.module"               a module, or a package with all its submodules
    "old.module:Name": "new.module"          one name has moved
    "old.module:Name": "new.module:New"      one name was renamed
    "module:Class.old": "module:Class.new"   a method or an attribute was renamed
    "old.module": "old.module.part"          a module became a package, and `part` has its names

The longest path wins, so one module can leave a package that moves elsewhere. Rows chain: when a module
moves again, add a row and leave the earlier one. `wal.redirect` applies the table. It is in `wal` because
every package may import `wal`.
"""

from typing import Final

MOVED: Final[dict[str, str]] = {
    "cluster.api": "cluster.actions",
    "cluster.check.recording": "cluster.check.recorder",
    "cluster.check.sessions": "cluster.check.exactly_once",
    "cluster.check.simulated": "cluster.sim.history",
    "cluster.client": "cluster.client.api",
    "cluster.client:IndefiniteError": "cluster.client.types",
    "cluster.client:NoQuorumError": "cluster.client.types",
    "cluster.client_types": "cluster.client.types",
    "cluster.conditions": "cluster.view.conditions",
    "cluster.frames": "cluster.view.frames",
    "cluster.selectors": "cluster.view.selectors",
    "cluster.sim.__main__": "dashboard.compat",
    "node.codec": "node.lanes.codec",
    "node.status.metrics:GroupSnapshot.resting": "node.status.metrics:GroupSnapshot.quiescent",
    "wal.__main__": "dashboard.compat",
    "wal.cwal.writer:CwalHandle.settle": "wal.cwal.writer:CwalHandle.complete",
    "wal.cwal_reader": "wal.cwal.reader",
    "wal.cwal_writer": "wal.cwal.writer",
    "wal.driver:JobRunner.settle": "wal.driver:JobRunner.finish",
    "wal.follow": "wal.tools.follow",
    "wal.group_log:GroupLog.settle": "wal.group_log:GroupLog.place_copies",
    "wal.job:AppendHandle.settle": "wal.job:AppendHandle.wake_waiter",
    "wal:inline_driver": "wal.driver:InlineDriver",
    "wal:pipeline_driver": "wal.pipeline:PipelineDriver",
    "wal:thread_driver": "wal.driver:ThreadDriver",
}
