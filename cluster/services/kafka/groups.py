"""The requests about the members of consumer groups, and those that list, describe and delete groups."""

import secrets
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from kafka import errors

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.errors import LogError
from cluster.client.dlog.groups import KAFKA
from cluster.client.types import ClientError
from cluster.common.files.copies import Incarnation
from cluster.common.files.endpoints import HOST
from cluster.emulator.spec import ClusterSpec
from cluster.services.kafka.brokers import Brokers, scaled_ms
from cluster.services.kafka.coordinator import Coordinator
from cluster.services.kafka.fencing import LOADING
from cluster.services.kafka.membership import Caller, Group, Profile, Shortcuts
from cluster.services.kafka.wire import CodeError, Fields, code_of
from node.config import BROKER_SESSION_MS, OWN_BROKER_SESSION_MS

SESSION_MS_MIN, SESSION_MS_MAX = 6_000, 1_800_000
"""Kafka's `group.min.session.timeout.ms` and `group.max.session.timeout.ms`."""
INITIAL_DELAY_MS: Final = 3_000
"""Kafka's `group.initial.rebalance.delay.ms`."""


def session_ms_min(spec: ClusterSpec) -> int:
    """Return the shortest session that a member may ask for. Only `--no-realistic` lowers it."""
    if spec.realistic:
        return SESSION_MS_MIN
    return SESSION_MS_MIN * OWN_BROKER_SESSION_MS // BROKER_SESSION_MS


def status_of(work: Callable[[], Fields | None], later: Any = LOADING) -> Fields:
    """Return the result of some work for a group, or its error code. That is `later` if the map fails."""
    try:
        return work() or {}
    except ClientError as error:
        return {"error_code": code_of(error, wrong=errors.InvalidGroupIdError, later=later)}


def _caller(request: Any) -> Caller:
    return Caller(request.member_id, request.group_instance_id, request.generation_id)


class Groups:
    """Any thread may use it."""

    def __init__(
        self, admin: Admin, brokers: Brokers, spec: ClusterSpec, shortcuts: Shortcuts
    ) -> None:
        delay_s = scaled_ms(spec, INITIAL_DELAY_MS) / 1000
        new_group = partial(Group, initial_delay_s=delay_s, shortcuts=shortcuts)
        self.coordinator = Coordinator(admin, brokers, new_group)
        self._admin, self._brokers, self._run = admin, brokers, admin.session.run
        self._session_ms = range(session_ms_min(spec), SESSION_MS_MAX + 1)

    def natives(self, name: str) -> dict[str, str]:
        """Return the members that are a `GroupConsumer`, each with its log. Raises `ClientError`."""
        members = self._run(self._admin.groups.members, name)
        return {member: log for member, log in members.items() if member != KAFKA}

    def join(self, request: Any, incarnation: Incarnation | None = None) -> Fields:
        """Answer JoinGroup. `incarnation` is the sender, if that is a copy of a user's service."""
        answer = {"member_id": request.member_id, "protocol_name": "", "leader": "", "members": []}
        return answer | status_of(partial(self._join, request, incarnation))

    def _join(self, request: Any, incarnation: Incarnation | None) -> Fields:
        seat = self.coordinator.seat(request.group_id)
        if request.session_timeout_ms not in self._session_ms:
            raise CodeError(errors.InvalidSessionTimeoutError)
        if self.natives(request.group_id):
            raise CodeError(errors.InconsistentGroupProtocolError)
        rebalance_ms = (
            request.rebalance_timeout_ms if request.version else request.session_timeout_ms
        )
        profile = Profile(
            request.header.client_id or "",
            {each.name: bytes(each.metadata) for each in request.protocols},
            request.session_timeout_ms / 1000,
            rebalance_ms / 1000,
            request.group_instance_id,
            incarnation,
        )
        with self.coordinator.timed(seat) as group:
            if not (name := request.member_id):
                name = f"{(profile.instance or profile.client_id)[:255]}-{secrets.token_hex(16)}"
                if profile.instance is None:
                    others = [x.profile for x in group.members.values()]
                    group.check_protocols(profile, request.protocol_type, others)
                group.invite(name)
                if request.version >= 4 and profile.instance is None:
                    return {"member_id": name, "error_code": errors.MemberIdRequiredError.errno}
            former = group.join(name, profile, request.protocol_type)
            return _joined(group, name, former, request.version)

    def sync(self, request: Any) -> Fields:
        """Answer SyncGroup. If the group cannot be loaded or stored, the member must join again."""

        def sync() -> Fields:
            group, caller = self.coordinator.seat(request.group_id).group, _caller(request)
            with group.changed:
                group.check(caller)
                kind = {"protocol_type": group.protocol_type, "protocol_name": group.protocol}
                if any(getattr(request, key) not in (None, own) for key, own in kind.items()):
                    raise CodeError(errors.InconsistentGroupProtocolError)
                assignments = {x.member_id: bytes(x.assignment) for x in request.assignments}
                return {"assignment": group.sync(caller, assignments), **kind}

        return {"assignment": b""} | status_of(sync, errors.RebalanceInProgressError)

    def heartbeat(self, request: Any) -> Fields:
        """Answer Heartbeat. As in Kafka, it succeeds while the group is loading."""

        def beat() -> None:
            group = self.coordinator.seat(request.group_id).group
            with group.changed:
                group.check(_caller(request), "PreparingRebalance")

        return status_of(beat, errors.NoError)

    def leave(self, request: Any) -> Fields:
        """Answer LeaveGroup. From version 3 on, it names any number of members."""

        def leave() -> Fields:
            seat = self.coordinator.seat(request.group_id)
            with seat.group.changed:
                if request.version < 3:
                    answer = status_of(partial(seat.group.leave, request.member_id, None))
                else:
                    members = [
                        {"member_id": x.member_id, "group_instance_id": x.group_instance_id}
                        | status_of(partial(seat.group.leave, x.member_id, x.group_instance_id))
                        for x in request.members
                    ]
                    answer = {"members": members}
                seat.vacate()
            return answer

        return {"members": []} | status_of(leave)

    def listing(self, request: Any) -> Fields:
        """Answer ListGroups. Clients ask all brokers, so each lists the groups that it coordinates."""
        states = {x.lower() for x in request.states_filter or ()}
        types = {x.lower() for x in request.types_filter or ()}

        def listing() -> Fields:
            names = filter(self._brokers.coordinates, self._run(self._admin.groups.names))
            found = [self._described(x) for x in names if not types or "classic" in types]
            keys = "group_id", "protocol_type", "group_state"
            groups = [
                {key: x[key] for key in keys} | {"group_type": "classic"}
                for x in found
                if not states or x["group_state"].lower() in states
            ]
            return {"groups": groups}

        try:
            return listing()
        except LogError:
            return {"groups": [], "error_code": errors.UnknownError.errno}
        except ClientError:  # also if a group has moved meanwhile
            return {"groups": [], "error_code": LOADING.errno}

    def describe(self, request: Any) -> Fields:
        """Answer DescribeGroups."""

        def describe(name: str) -> Fields:
            known = self.coordinator.knows(name)
            return self._described(name) if known else {"group_state": "Dead"}

        groups = [
            {"group_id": x, "members": []} | status_of(partial(describe, x)) for x in request.groups
        ]
        return {"groups": groups}

    def _described(self, name: str) -> Fields:
        group = self.coordinator.seat(name).group
        with group.changed:
            is_stable = group.state == "Stable"  # otherwise Kafka tells no protocol
            members = [
                {
                    "member_id": key,
                    "group_instance_id": x.profile.instance,
                    "client_id": x.profile.client_id,
                    "client_host": f"/{HOST}",
                    "member_metadata": x.profile.protocols[group.protocol] if is_stable else b"",
                    "member_assignment": x.assignment,
                }
                for key, x in group.members.items()
            ]
            answer = {
                "group_id": name,
                "group_state": group.state,
                "protocol_type": group.protocol_type,
                "protocol_data": group.protocol if is_stable else "",
                "members": members,
            }
        if not members and (natives := self.natives(name)):
            blank: Fields = {
                "client_id": "raftdeck",
                "member_metadata": b"",
                "member_assignment": b"",
            }
            members = [{"member_id": x, **blank} for x in natives]
            return answer | {"group_state": "Stable", "members": members}
        return answer

    def delete(self, request: Any) -> Fields:
        """Answer DeleteGroups."""

        def delete(name: str) -> None:
            if not self.coordinator.knows(name):
                raise CodeError(errors.GroupIdNotFoundError)
            seat = self.coordinator.seat(name)
            with seat.group.changed:
                stored = seat.until_rebalance(errors.NonEmptyGroupError)
                if seat.group.members or self.natives(name):
                    raise CodeError(errors.NonEmptyGroupError)
                self._run(stored.forget, name)
                seat.group.protocol_type = ""

        later = errors.CoordinatorNotAvailableError
        results = [
            {"group_id": x} | status_of(partial(delete, x), later) for x in request.groups_names
        ]
        return {"results": results}


def _joined(group: Group, name: str, former: str | None, version: int) -> Fields:
    """Return the response to JoinGroup. `former` is the id that a static member had in this generation."""
    leader = group.leader
    if former is not None and leader == name and version < 9:
        leader = former  # it must not assign again, and only version 9 can say so
    members = [
        {
            "member_id": key,
            "group_instance_id": x.profile.instance,
            "metadata": x.profile.protocols.get(group.protocol, b""),
        }
        for key, x in group.members.items()
        if name == leader
    ]
    return {
        "member_id": name,
        "generation_id": group.generation,
        "protocol_type": group.protocol_type,
        "protocol_name": group.protocol,
        "leader": leader,
        "skip_assignment": former is not None and name == leader,
        "members": members,
    }
