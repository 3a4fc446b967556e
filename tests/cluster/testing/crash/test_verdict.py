"""How the observations of a crash test's phases combine into its verdict."""

import pytest

from cluster.testing.check.finding import Finding, Verdict, worst
from cluster.testing.crash.verdict import Abort, CoverageGap, Note, RuleStatus, combine

PASSED = Finding("power cuts", Verdict.PASS, "the check passed")
LOST_AFTER_CUT = Finding("lost data", Verdict.FAIL, "a cut emptied f")
LOST_AFTER_ERROR = Finding("lost data", Verdict.FAIL, "EIO emptied f").with_facts(fault="error")
GAP = CoverageGap("power cuts", "only a sample was checked")
ABORT = Abort("the faults", "cannot tell what was synced")
NO_RULE = RuleStatus()


def unknown(subject, reason):
    return Finding(subject, Verdict.UNKNOWN, reason)


def test_notes_appear_once_and_leave_a_pass_alone():
    observations = [Note("b"), PASSED, Note("a"), Note("b")]
    assert combine(observations, NO_RULE) == ([PASSED], ["b", "a"])


def test_a_gap_turns_a_pass_into_unknown_and_is_listed_once():
    assert combine([GAP, PASSED, GAP], NO_RULE) == ([PASSED, unknown(GAP.subject, GAP.reason)], [])


def test_beside_a_failure_a_gap_is_the_last_note():
    findings, notes = combine([GAP, LOST_AFTER_CUT, Note("covered")], NO_RULE)
    assert findings == [LOST_AFTER_CUT]
    assert notes == ["covered", "power cuts: only a sample was checked."]


def test_a_gap_that_a_finding_mentions_gets_no_note():
    finding = unknown("the program", f"it ended, and {GAP.reason}")
    assert combine([finding, GAP], NO_RULE) == ([finding], [])


def test_a_gap_cannot_send_escape_codes_to_the_terminal():
    [finding], _ = combine([CoverageGap("the check", "it reads \x1b[2J")], NO_RULE)
    assert finding.reason.isprintable()


def test_an_abort_keeps_only_the_failures_of_completed_faults():
    hang = unknown("the check", "it hangs").with_facts(fault="full")
    observations = [PASSED, hang, LOST_AFTER_ERROR, LOST_AFTER_CUT, Note("covered"), GAP, ABORT]
    findings, notes = combine(observations, NO_RULE)
    assert findings == [LOST_AFTER_ERROR, unknown(ABORT.subject, ABORT.reason)]
    assert notes == ["covered", "power cuts: only a sample was checked."]


def test_an_idle_rule_takes_a_pass_away_and_is_not_quoted():
    rule = RuleStatus(
        applied_text="old or new", why_idle="no file changes", why_undecided="f differs"
    )
    assert combine([PASSED], rule) == ([PASSED, unknown("the rule", "no file changes")], [])


def test_an_idle_rule_does_not_excuse_a_failure():
    rule = RuleStatus(applied_text="old or new", why_idle="no file changes")
    assert combine([LOST_AFTER_ERROR], rule) == ([LOST_AFTER_ERROR], ["rule: old or new"])


@pytest.mark.parametrize(("finding", "verdict"), [(PASSED, "unknown"), (LOST_AFTER_CUT, "fail")])
def test_an_undecided_rule_counts_as_a_gap(finding, verdict):
    findings, notes = combine([finding], RuleStatus(why_undecided="f differs"))
    assert worst(findings) == verdict
    assert notes == (["the rule: f differs."] if verdict == "fail" else [])
