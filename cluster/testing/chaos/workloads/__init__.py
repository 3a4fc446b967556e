"""The workloads: which requests clients send, and how they appear in the history.

A workload is one file in `built_in/`, `guest/` or `client/`: for raftdeck's own nodes, for a user's program or client,
or only for a user's client. The file's name is the workload's name, with "_" for "-". It defines one subclass of
`base.Workload`. A name in `client/` may also be in `built_in/`, and `workload.api` tells them apart.

* `store`, `requests`: what the workloads in `built_in/` share
* `messages`, `keys`, `simple`: what those in `guest/` share; `verdicts` and `remedies` judge their histories
* `own`: a workload in a user's file
"""

from typing import TYPE_CHECKING, Final

from cluster.testing.chaos.workloads.catalog import CLIENT_API, FOLDERS, Catalog

if TYPE_CHECKING:
    from cluster.testing.chaos.workloads.base import Workload


BUILT_IN_WORKLOADS: Final[Catalog[type[Workload]]] = Catalog("built_in")
GUEST_WORKLOADS: Final[Catalog[type[Workload]]] = Catalog("guest")
CLIENT_WORKLOADS: Final[Catalog[type[Workload]]] = Catalog(CLIENT_API)
WORKLOADS: Final[Catalog[type[Workload]]] = Catalog(*FOLDERS)


def workloads_for(api: str) -> Catalog[type[Workload]]:
    """Return the workloads that a name can mean beside this `workload.api`."""
    return CLIENT_WORKLOADS if api == CLIENT_API else WORKLOADS
