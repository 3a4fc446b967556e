"""A client for each member, whose answers can be compared between two clusters."""

from contextlib import ExitStack, contextmanager

import grpc
from google.protobuf.json_format import MessageToDict

from tests.cluster.services.etcd.auth.caller import WAIT_S, Caller

IDS = {"cluster_id", "member_id", "raft_term"}
OWN_FIELDS = {
    "StatusResponse": {"version", "dbSize", "dbSizeInUse", "leader", "raftIndex", "raftTerm", "raftAppliedIndex"},
    "Member": {"ID", "name", "peerURLs", "clientURLs"},
    "Hash": {"hash"},
    "SnapshotResponse": {"blob", "remaining_bytes"},
    "AuthenticateResponse": {"token"},
}  # fmt: skip
"""Fields that each cluster chooses for itself, by the beginning of the response's name."""


def without(names, value):
    if isinstance(value, dict):
        return {name: without(names, x) for name, x in value.items() if name not in names}
    return [without(names, x) for x in value] if isinstance(value, list) else value


def described(response):
    kind = type(response).__name__
    if kind == "LeaseTimeToLiveResponse":  # a measured time, and the order of a Go map
        response.TTL = min(response.TTL, 1)
        response.keys.sort()
    if kind == "LeaseLeasesResponse":  # a follower lists them in any order
        response.leases.sort(key=lambda lease: lease.ID)
    own = IDS.union(*(names for start, names in OWN_FIELDS.items() if kind.startswith(start)))
    return without(own, MessageToDict(response, preserving_proto_field_name=True))


def received(responses, describe=described):
    """Return the next response as a dictionary, or an error as a text."""
    try:
        return describe(next(responses))
    except StopIteration:
        return "no response"
    except grpc.RpcError as error:
        if responses.time_remaining() < 0.5:  # either end may report the client's deadline
            return "silence"
        # The cause that etcd guesses for a timeout depends on how long an election takes.
        return f"{error.code().name}: {error.details().partition(', possibly')[0]}"


class Client(Caller):
    """`who` is the name of a user, whose last token is sent if there is one."""

    def __init__(self, address, tokens):
        super().__init__(address)
        self.address, self.tokens = address, tokens

    def open(self, method, who="root", **options):
        return self.stream(method, self.tokens.get(who), **options)

    def ask(self, method, who="root", /, *, metadata=(), timeout_s=WAIT_S, **fields):
        def describe(response):
            if method == "Authenticate":
                self.tokens[fields["name"]] = response.token
            return described(response)

        with self.open(method, who, metadata=metadata, timeout_s=timeout_s) as (send, responses):
            send(**fields)
            return received(responses, describe)

    def each(self, requests, prefix=""):
        for method, fields in requests:
            yield f"{prefix}{method} {fields!s:.200}", self.ask(method, **fields)

    def must(self, method, /, **fields):
        """Return the whole response to a request that only prepares others."""
        response = self(method, self.tokens.get("root"), **fields)
        assert not isinstance(response, str), f"{method}: {response}"
        return response

    def id(self):
        return self.must("Status").header.member_id


@contextmanager
def connected(cluster):
    """Yield the clients by node. They share their tokens."""
    with ExitStack() as stack:
        tokens, addresses = {}, cluster.etcd_endpoints()
        yield {node: stack.enter_context(Client(x, tokens)) for node, x in addresses.items()}
