"""The only differences that may occur: wrong results of a release that later code corrects.

A change that breaks a right program gets no row here. Mend it.
"""

import re
from typing import NamedTuple


class Correction(NamedTuple):
    release: str
    wrong_result: str
    pattern: str
    """Matches the text of a `Difference`, or with `restated` a part of a query."""
    restated: str = ""
    """Replaces that part, so that the release answers rightly. The new code must give that answer."""


CORRECTIONS = (
    Correction(
        "3b16d36",
        "numbers in the names of directories were text, so that 10 sorted before 9",
        r"\* FROM 'parts'",
        "* REPLACE (yr::BIGINT AS yr, shard::BIGINT AS shard, ymd::BIGINT AS ymd) FROM 'parts'",
    ),
    Correction(
        "3b16d36",
        "the engine refused some valid expressions in ORDER BY",
        r"ORDER BY.*\n  old: .QueryError: SanityCheckPlan.*\n  new: \[",
    ),
    Correction(
        "3d4768f",
        "a query that used a key such as 20260115 as a date read it as a number, also for `*`",
        r"\* (?=FROM 'parts'.*ymd( AS DATE| \S+ DATE|, '%Y))",
        "* REPLACE (ymd::VARCHAR AS ymd) ",
    ),
    Correction(
        "3d4768f",
        "a directory's key such as 20260115, used as a date, counted days since 1970",
        r"ymd(?= AS DATE| \S+ DATE|, '%Y)",
        "CAST(ymd AS VARCHAR)",
    ),
    Correction(
        "3d4768f",
        "the check for overflow made the engine refuse valid expressions in ORDER BY",
        r"ORDER BY.*\n  old: .QueryError: SanityCheckPlan.*\n  new: \[",
    ),
    Correction(
        "3d4768f",
        "the check for overflow broke a sum in HAVING beside a count of distinct values",
        r"HAVING.*\n  old: .*Invalid comparison operation: Decimal128.*\n  new: \[",
    ),
    Correction(
        "3d4768f",
        "the check for overflow took exponential time for nested expressions",
        r"old: 'no answer .*\n  new: \[",
    ),
    Correction(
        "3b16d36",
        "a run inherited the files that an earlier one had written into the current directory",
        r"^habits/writes/\w+: file (unnamed.txt|logs/.earlier.log.before-raftdeck)\n",
    ),
    Correction(
        "3d4768f",
        "files that the command line names did not reach the user's directory",
        r"^habits/writes/\w+: file (events.txt|logs/\S+|out)\n  old: '(missing|unchanged)'",
    ),
    Correction(
        "3d4768f",
        "a program failed if it expected its own file in the current directory",
        r"^habits/reads/\w+: exit code.*\n  old: \(1, .*\n  new: \(0, ",
    ),
    Correction(
        "3d4768f",
        "a right Raft failed if its status used the field `voters` for something else",
        r"^programs/raft-with-more-status: exit code.*\n  old: \(1, .*\n  new: \(0, ",
    ),
    Correction(
        "aaf4771",
        "an atomic save failed a crash test if it could lose an optional backup",
        r"^correct/(optional-backup|linked-backup|backup-[\w-]+): exit code.*\n  old: \(1, .*\n  new: \(0, ",
    ),
    Correction(
        "aaf4771",
        "a cache failed because of a crash that raftdeck added after `final`",
        r"^correct/(probed-cache|cache-until-an-outage): exit code.*\n  old: \(1, .*\n  new: \(0, ",
    ),
    Correction(
        "aaf4771",
        "`disk full --bytes` charged a whole block for each small file",
        r"^correct/(small-files|several-logs): exit code.*\n  old: \(1, .*\n  new: \(0, ",
    ),
    Correction(
        "aaf4771",
        "a crash test passed although its time had ended with most kinds of step untried",
        r"^old/tiny-sample: exit code.*\n  old: \(0, .*\n  new: \(3, ",
    ),
)


def restate(release, query):
    for row in CORRECTIONS:
        if row.release == release and row.restated:
            query = re.sub(row.pattern, row.restated, query)
    return query


def is_corrected(release, difference):
    rows = (row for row in CORRECTIONS if row.release == release and not row.restated)
    return any(re.search(row.pattern, str(difference)) for row in rows)
