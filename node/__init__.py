"""One process of the cluster: the Raft core (`node/raft`) and everything around it.

`main` starts the process. `process` is its main loop. `multiraft` runs one turn of all groups, and
`runtime` is one group. `config` declares the settings of a node.
"""

from wal.common.redirect import keep_old_names

keep_old_names(__name__)
