"""Tells a run of a user's program: whole, or only the sentences that lead to its failure."""

import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import Final

from cluster.common.names import NodeNames
from cluster.common.text.plain import printable
from cluster.external.maelstrom.journal import Sent, Step
from cluster.external.maelstrom.rules import Rule
from cluster.testing.chaos.workloads.catalog import short_name
from cluster.testing.check.audit.causes import Causes
from cluster.testing.check.audit.inquiry import Inquiry
from cluster.testing.check.audit.relevance import ELECTION_CHECKS
from cluster.testing.check.audit.words import clock
from cluster.testing.check.finding import Culprit
from cluster.testing.sim.guests.causes import causes_of, inquire
from cluster.testing.sim.guests.narrator import LATE_NS, Narrator, Sentence, Weight
from cluster.testing.sim.guests.outcome import GuestOutcome
from cluster.testing.sim.guests.plan import GuestPlan

LOGS: Final = ("stderr", "net-send", "net-recv")
SENTENCES_MAX: Final = 14
_LAST: Final = 3
"""So many sentences before a failure are always told."""
_ALIKE_MAX: Final = 4
"""Figure 8 of the Raft paper has so many leaders."""
_OF_LOG: Final = ("append", "store", "commit", "cut")
_ALWAYS: Final = ("fault", "rule", "panic")
_INDENT: Final = " " * 12


def short_story(plan: GuestPlan, run: GuestOutcome) -> list[str]:
    """Return the lines of a story. It fits a screen, unless the plan has many faults."""
    causes = causes_of(inquiry := inquire(plan, run), run)
    offences, stall = (causes.offences, causes.stall) if causes else ([], None)
    sentences = _sentences(plan, run, inquiry, causes)
    if _is_inferred(inquiry):  # the faults explain the losses, and a Raft sends again
        sentences = [each for each in sentences if each.topic != "loss"]
    if stall:
        sentences = [x for x in sentences if x.at_ns < stall.began_ns or x.topic in _ALWAYS]
    kept = _chosen(_folded(sentences), run)
    if [each.rules for each in offences] == [(Rule.READ,)]:  # the answer's sentence says it
        answers = {each.step for each in kept if each.topic == "answer"}
        kept = [each for each in kept if each.topic != "rule" or each.step not in answers]
    told = [(each.at_ns, str(each)) for each in kept]
    told += sorted({delay for each in kept for delay in _delays(each, NodeNames(plan.nodes))})
    told += [(stall.began_ns, "\n".join(stall.lines()))] if stall else []
    rows = [_row(*each) for each in sorted(told, key=lambda each: each[0])]
    if failure := run.failure:
        is_told = any(each.topic == "answer" and each.weight is Weight.ODD for each in kept)
        text = failure.text.partition("\n")[0] if is_told else failure.text
        # The advice lists the rules that may be broken.
        advice = "" if any(each.is_proven for each in offences) else failure.found.hint
        run = replace(run, failure=failure.retold(failure.kind, text, advice))
    lines = [f"{_title(plan, inquiry)}; the main events:", *rows, ending(run)]
    lines += [*causes.symptoms(), *causes.rule()] if causes else []
    return printable("\n".join(lines), keep="\n").splitlines()


def narrate(plan: GuestPlan, run: GuestOutcome) -> list[Sentence]:
    """Return all sentences of a run, in the order of time."""
    inquiry = inquire(plan, run)
    return _sentences(plan, run, inquiry, causes_of(inquiry, run))


def _is_inferred(inquiry: Inquiry) -> bool:
    return bool(inquiry.audit.found.deeds) and not inquiry.has_status


def _sentences(
    plan: GuestPlan, run: GuestOutcome, inquiry: Inquiry, causes: Causes | None
) -> list[Sentence]:
    """Return the narrator's sentences, the broken rules, and without statuses what the messages show."""
    sentences = Narrator(plan, run).sentences
    if _is_inferred(inquiry):
        for node, topic, text, message in inquiry.audit.found.deeds:
            weight, step = Weight.NOTABLE if topic == "win" else Weight.ROUTINE, message.step
            sentence = Sentence(message.at_ns, weight, topic, [node], text, step, [], message.term)
            sentence.candidate, sentence.has_pronoun = (
                message.dest if topic == "vote" else "",
                topic == "append",
            )
            sentences.append(sentence)
    if causes:
        sentences += (
            Sentence(
                x.at_ns, Weight.ODD, "rule", [x.node], str(x), x.message.step, has_pronoun=True
            )
            for x in causes.offences
        )
    return sorted(sentences, key=lambda each: each.at_ns)


def _folded(sentences: list[Sentence]) -> list[Sentence]:
    """Between two faults or leaders, tell a node's lost messages of one type once, and so its vain campaigns and votes."""
    firsts: dict[tuple[str, ...], Sentence] = {}
    won = {each.term for each in sentences if each.topic == "win"}
    kept = []
    for each in sentences:
        key: tuple[str, ...] = ()
        if each.topic in ("fault", "win"):
            firsts.clear()
        elif each.topic == "loss":
            key = each.who[0], each.quoted[0].kind, each.quoted[0].dest, each.quoted[0].dropped
        elif each.topic in ("campaign", "vote") and each.weight < Weight.ODD:
            key = () if each.term in won else (each.who[0], each.topic, each.candidate)
        if key and (first := firsts.setdefault(key, each)) is not each:
            first.repeats.append(each)
        else:
            kept.append(each)
    return kept


def _chosen(sentences: list[Sentence], run: GuestOutcome) -> list[Sentence]:
    """Return the main events, every fault, and each restart that explains why a killed node appears again."""
    relevant = set(_relevant(sentences, run))
    merged = _merged([x for x in sentences if x in relevant or x.topic in (*_ALWAYS, "start")])
    main = _focused([each for each in merged if each in relevant])
    earlier = sorted(main[:-_LAST], key=lambda each: (each.weight, each.at_ns))
    kept = {*earlier[_LAST - SENTENCES_MAX :], *main[-_LAST:]}
    kept.update(each for each in merged if each.topic in _ALWAYS)
    end_ns = max((each.at_ns for each in kept), default=0)
    return [x for x in merged if x in kept or (x.topic == "start" and x.at_ns <= end_ns)]


def _focused(sentences: list[Sentence]) -> list[Sentence]:
    """Keep the last few leaders and odd changes, the last election, and those that left an odd message."""
    terms = [each.term for each in sentences if each.topic == "win"][-1:]
    last_won, alike = max(terms, default=0), Counter[tuple[str, Weight]]()
    origins: set[Step | None] = set()
    kept = []
    for each in reversed(sentences):
        if each.topic == "win" or each.weight is Weight.ODD:
            alike[each.topic, each.weight] += 1
            if alike[each.topic, each.weight] > _ALIKE_MAX:
                continue
        if each.weight is Weight.ODD:
            origins.update(sent.step for sent in each.quoted)
        elif each.topic in ("campaign", "vote"):
            terms += [each.term] if each.step in origins else []
            if each.term in terms:
                each.weight = Weight.NOTABLE
            elif each.term < last_won:
                continue
        kept.append(each)
    return kept[::-1]


def _delays(sentence: Sentence, names: NodeNames) -> Iterator[tuple[int, str]]:
    if sentence.weight is Weight.ODD:
        for sent in sentence.quoted:
            if sent.sender and sent.arrivals and sent.arrivals[0] - sent.at_ns > LATE_NS:
                yield sent.at_ns, f"{names(sent.sender)}'s {sent.kind} to {sent.dest} is delayed."


def whole_story(plan: GuestPlan, run: GuestOutcome, logs: Collection[str] = ()) -> list[str]:
    """Return the lines of all sentences, and between them what `logs` names of `LOGS`."""
    told: defaultdict[Step | None, list[Sentence]] = defaultdict(list)
    inquiry = inquire(plan, run)
    for sentence in _sentences(plan, run, inquiry, causes_of(inquiry, run)):
        told[sentence.step].append(sentence)
    rows, faults = [_title(plan, inquiry)], iter(told[None])
    for entry in run.journal:
        if isinstance(entry, Step):
            name = NodeNames(plan.nodes)(entry.node)
            rows += (_row(entry.at_ns, f"  {name} {printable(x)}") for x in _logged(entry, logs))
            rows += (_row(entry.at_ns, str(each)) for each in told[entry])
        elif entry.fault:
            rows.append(_row(entry.at_ns, str(next(faults))))
    return "\n".join([*rows, ending(run)]).splitlines()


def ending(run: GuestOutcome) -> str:
    """Return the verdict of a run, with its reason."""
    if run.failure:
        return printable(f"FAILED ({run.failure.kind}): {run.failure}", keep="\n")
    return f"unknown: {run.unknown}" if run.unknown else "every check held"


def _title(plan: GuestPlan, inquiry: Inquiry) -> str:
    inferred = " (terms, votes and logs are inferred)" if _is_inferred(inquiry) else ""
    nodes = f"{plan.nodes} node{('s' if plan.nodes > 1 else '')}"
    return f"{short_name(plan.traffic.kind)} on {nodes}, seed {plan.seed}, in virtual seconds{inferred}"


def _row(at_ns: int, text: str) -> str:
    return f"{clock(at_ns):>8}  " + text.replace("\n", f"\n{_INDENT}")


def _logged(step: Step, logs: Collection[str]) -> Iterator[str]:
    def body(sent: Sent) -> str:
        return sent.body.decode(errors="replace")

    if "net-recv" in logs:
        yield f"← {step.cause.src} {body(step.cause)}" if step.cause else "← tick"
    if "stderr" in logs:
        yield from (f"stderr: {line}" for line in step.stderr.expandtabs(4).splitlines())
    if "net-send" in logs:
        for sent in step.sent:
            yield f"→ {sent.dest} {body(sent)}" + (f" [{sent.dropped}]" if sent.dropped else "")


def _relevant(sentences: list[Sentence], run: GuestOutcome) -> list[Sentence]:
    """Leave out what the kind of failure does not depend on."""
    if (failure := run.failure) is None:
        return sentences
    if failure.is_of_history:
        return _until_wrong_answer(sentences, failure.found.culprits or ())
    is_election = failure.kind in ELECTION_CHECKS
    named = re.findall(r"\bn\d+", failure.text)
    return [
        each
        for each in sentences
        if each.topic not in ("answer", *_OF_LOG * is_election)
        and (each.weight > Weight.DETAIL or (each.topic == "commit" and each.who[0] in named))
    ]


def _until_wrong_answer(sentences: list[Sentence], culprits: Sequence[Culprit]) -> list[Sentence]:
    sentences = [each for each in sentences if each.weight > Weight.DETAIL]
    calls = {(each.client, each.call_ns) for each in culprits}
    blamed = [each for each in sentences if any((x.src, x.at_ns) in calls for x in each.quoted)]
    for each in blamed:
        each.weight = Weight.ODD
    if not blamed:
        return sentences
    keys = [each.quoted[0].fields.get("key") for each in blamed]
    return [
        each
        for each in sentences[: sentences.index(blamed[-1]) + 1]
        if each.topic != "answer" or each.quoted[0].fields.get("key") in keys
    ]


def _merged(sentences: list[Sentence]) -> list[Sentence]:
    """In a calm stretch, keep each node's last step of a kind. Then join the nodes that do the same."""
    latest: dict[tuple[str, ...], Sentence] = {}
    replaced = set()
    for each in sentences:
        if each.weight > Weight.ROUTINE:
            latest.clear()
        elif each.topic in ("append", "store", "commit"):
            replaced.add(latest.get((each.topic, *each.who)))
            latest[each.topic, *each.who] = each
    merged: list[Sentence] = []
    for each in sentences:
        if each in replaced:
            continue
        is_alike = merged and each.who and merged[-1].text == each.text
        is_alike = is_alike and not (each.repeats or merged[-1].repeats)
        if is_alike and each.at_ns - merged[-1].at_ns < LATE_NS and not each.has_pronoun:
            merged[-1].who = list({*merged[-1].who, *each.who})
        else:
            merged.append(each)
    return merged
