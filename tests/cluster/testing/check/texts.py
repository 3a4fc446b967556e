"""Writes and judges histories as text."""

import io

from cluster.testing.check.budget import Budget
from cluster.testing.check.formats.detect import read_history
from cluster.testing.check.formats.exports import export_history
from cluster.testing.check.judge import Rules, judge


def verdict_of(text, model="register", **rules):
    return judge(read_history(text.encode()), model, Rules(Budget(), **rules)).verdict.value


def exported(history, kind, model):
    count = export_history(history, kind, stream := io.StringIO(), model)
    assert stream.getvalue().count("\n") == count
    return stream.getvalue()


def edn_of(operations):
    """Write operations of the form `f argument>result`, separated by semicolons. `!` marks a failed one."""
    lines = []
    for operation in operations.split("; "):
        f, values = operation.lstrip("!").split(" ", 1)
        asked, _, answered = values.partition(">")
        end = "fail" if operation.startswith("!") else "ok"
        lines.append(f"{{:process 0 :type :invoke :f :{f} :value {asked}}}")
        lines.append(f"{{:process 0 :type :{end} :f :{f} :value {answered or asked}}}")
    return "\n".join(lines)
