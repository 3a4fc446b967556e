"""Runs and judges a workload without processes."""

import io
import itertools

from cluster.testing.chaos.play.scheduler import recorder_for
from cluster.testing.chaos.workloads import GUEST_WORKLOADS
from cluster.testing.chaos.workloads.base import drive
from cluster.testing.chaos.workloads.options import Options
from cluster.testing.chaos.workloads.verdicts import judge_workload
from cluster.testing.check.budget import Budget
from cluster.testing.check.formats.detect import read_history

NAMES = ("n0", "n1", "n2", "n3")


def judged(text, options, budget=None):
    judgement = judge_workload(read_history(text.encode()), options, budget or Budget())
    return judgement.verdict, {finding.judge: finding for finding in judgement.findings}


def answered_by(answer, name, operations=40, *, second=None, **chosen):
    answers = answer, second or answer
    options = Options(workload=name, nodes=NAMES[:2], **chosen)
    stream = io.StringIO()
    workload = GUEST_WORKLOADS[name](
        options, recorder_for(options, stream, itertools.count().__next__)
    )
    for number in range(operations):
        drive(workload.operate(workload.clients[number % 2]), answers[number % 2])
    for client in workload.clients:
        drive(workload.final(client), answers[client.number % 2])
    return stream.getvalue(), options
