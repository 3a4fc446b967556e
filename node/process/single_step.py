"""Lets a person drive a node: stops its timers during `net hold`, and serves the verbs that replace them.

A hold stops the timers, and not the clock. So a read lease, a voter's promise and the age of a read run out in
true time, and reads stay correct however long the hold lasts and whichever messages are delivered.
"""

from collections.abc import Mapping
from typing import Any

from node.ports import Clock
from node.runtime.group import GroupRuntime
from node.runtime.multiraft import MultiRaft
from node.transport.admin import AdminError
from node.transport.faulty import FaultyLinks


class SingleStep:
    """Holds and advances the timers of all groups. Main thread, between turns."""

    def __init__(self, node: MultiRaft, links: FaultyLinks, clock: Clock) -> None:
        self._node = node
        self._links = links
        self._clock = clock
        self.held_at: int | None = None
        """Up to when the timers were postponed; None while they run."""

    def update_timers(self) -> None:
        """Keep the Raft timers still during a hold, and begin or end the hold as the fault rules say.

        The clock keeps running. So each call postpones the held timers by the time since the previous call.
        """
        links = self._links
        # No hold is running, and no rule asks for one.
        if self.held_at is None and not links.rules.holds:
            return
        links.follow_hold()
        now, detector = self._clock.now_ns(), self._node.detector
        passed = 0
        if self.held_at is not None:
            passed = now - self.held_at
            # The peers cannot be heard during a hold, so that time must not count as their silence.
            for peer in detector.alive(self.held_at):
                detector.contacts[peer] = min(now, detector.contacts[peer] + passed)
        for group in self._node.groups.values():
            core = group.core
            if core.is_held:
                core.postpone(passed)
            elif links.is_holding:
                # The hold begins. A quiescent group has no running timers, so wake it first.
                core.wake(now)
                group.activate()
            core.hold(is_held=links.is_holding)
        self.held_at = now if links.is_holding else None

    def serve(self, args: Mapping[str, Any]) -> Any:
        """Answer the admin verb `hand {verb, numbers}`.

        `list` returns the held messages: the fields of a `Label`, and whether the receiver can be reached.
        `deliver`, `drop` and `copy` return a refusal or "" for each number. `timeout` returns one word.
        `timer` returns the ns until the first held timer expires. `advance {ns}` moves the held timers on by that
        time, and returns what the node does then: "election", "heartbeat", "step down", or "" for nothing.
        """
        self.update_timers()
        verb, numbers = args.get("verb"), args.get("numbers")
        if verb == "list":
            return [[*label, reachable] for label, reachable in self._links.held()]
        if verb == "timeout":
            return self._time_out()
        if verb == "timer":
            # Held timers stand still at `held_at`, so the time left counts from there.
            due = min((group.core.timer_at for group in self._held()), default=None)
            return None if due is None else max(0, due - (self.held_at or 0))
        if verb == "advance" and type(by_ns := args.get("ns")) is int:
            return self._advance(by_ns)
        if verb not in ("deliver", "drop", "copy"):
            raise AdminError(
                "hand: the verb must be list, deliver, drop, copy, timeout, timer or advance"
            )
        if not isinstance(numbers, list) or not all(type(number) is int for number in numbers):
            raise AdminError("hand: expected a list of message numbers")
        return [self._links.by_hand(verb, number) for number in numbers]

    def _held(self) -> list[GroupRuntime]:
        return [group for group in self._node.groups.values() if group.core.is_held]

    def _advance(self, by_ns: int) -> str:
        """Move the held timers on by `by_ns`, and run those that expire.

        Return "election", "heartbeat" or "step down" for the first group that acts, or "" if none does. The clock
        does not move. So a follower's promise not to campaign during a leader's lease still runs out in real time.
        """
        groups, outcome = self._held(), ""
        now = self.held_at or 0
        # In reverse, so that the outcome of the first group overwrites the others.
        for group in reversed(groups):
            core = group.core
            core.advance(by_ns)
            leadership_before = core.leadership
            elections_before = core.elections_started
            is_due = core.timer_at <= now
            # Held timers do not fire, so release them for this one tick.
            core.hold(is_held=False)
            group.policy.tick(now)
            core.hold(is_held=True)
            group.activate()
            if core.elections_started > elections_before:
                outcome = "election"
            # A leader's timer has expired. It has sent a heartbeat, unless it gave up its leadership.
            elif leadership_before is not None and is_due:
                outcome = "step down" if core.leadership is None else "heartbeat"
        return outcome

    def _time_out(self) -> str:
        """Expire the timer of every key-value group now, and return what group 0 does: "election" or "heartbeat".

        No timer expires in two cases. "promised" means that the node has promised some leader not to campaign yet.
        "no voter" means that the node may not campaign in group 0.
        """
        now, node = self._clock.now_ns(), self._node
        groups = [group for number, group in node.groups.items() if number < node.key_groups]
        if any(group.core.is_bound(now) for group in groups):
            return "promised"
        first = groups[0].core
        if first.leadership is None and not first.memberships.may_campaign(first.config.node):
            return "no voter"
        outcome = "election" if first.leadership is None else "heartbeat"
        for group in groups:
            group.policy.time_out(now)
            group.activate()
        return outcome
