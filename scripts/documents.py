"""Makes docs/explanation/documents.md and its charts from documents.toml. scripts/performance.py writes them."""

import math
import string
import textwrap
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path
from typing import Any

import msgspec

from cluster.bench.charts import Bars, Chart, side_by_side
from cluster.bench.claims import claims
from cluster.bench.claims import page as claims_page
from cluster.bench.claims.claims import Measurement
from cluster.common.exits import CommandError, Exit


class Panel(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One chart. The head of documents.toml explains the fields."""

    title: str
    values: str
    axis: str = ""
    top: str = "0"
    dashed: tuple[str, ...] = ()
    to_scale: bool = False


class Document(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One section of the page."""

    title: str
    claim: str
    run: str
    let: dict[str, str]
    panel: list[Panel]
    result: str
    range: dict[str, tuple[float, float]]
    holds: str = "True"
    claims: tuple[str, ...] = ()
    continues: bool = False


class Overview(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The content of documents.toml."""

    introduction: str
    document: list[Document]


@cache
def overview() -> Overview:
    """Return documents.toml."""
    return msgspec.toml.decode(Path(__file__).with_suffix(".toml").read_bytes(), type=Overview)


def values(document: Document, stored: Mapping[str, Measurement]) -> dict[str, Any]:
    """Return the document's `let` and `holds`, and each panel's `values` and `top` under its title.

    Raises `CommandError` if the words of its result are not known to be true for these values.
    """
    panels = {panel.title: f"({panel.values}), ({panel.top})" for panel in document.panel}
    names = claims.values_of(
        document.let | panels | {"holds": document.holds}, stored[document.run].rows
    )
    if problems := "; ".join(_problems(document, names)):
        text = f"{document.title}: {problems}. Find out why, and rewrite its result in scripts/documents.toml"
        raise CommandError(Exit.FAILED, text)
    return names


def _problems(document: Document, names: Mapping[str, Any]) -> Iterator[str]:
    printed = {name for _, name, _, _ in string.Formatter().parse(document.result) if name}
    for name in sorted(printed | document.range.keys()):
        low, high = document.range.get(name, (0, math.inf))
        value = names[name]
        if not math.isfinite(high - low):
            yield f"{name} has no range with two ends"
        elif not all(low <= x <= high for x in (value if isinstance(value, list) else [value])):
            yield f"{name} is {value}, but its sentence is true only from {low:g} to {high:g}"
    if not names["holds"]:
        yield f"it is not true that {document.holds}"


def files(stored: Mapping[str, Measurement], command: str) -> dict[str, str]:
    """Return the page and its pictures, by their paths in the checkout. `command` writes them."""
    documents = overview().document
    machines = dict.fromkeys(claims_page.machine_text(stored[x.run]) for x in documents)
    parts = [f"<!-- Made from scripts/documents.toml by: {command} -->", overview().introduction]
    parts.append(f"Measured on {'; '.join(machines)}.")
    pictures, found = {}, claims.findings(claims.table().claim, stored, {})
    by_name = {finding.claim.name: finding for finding in found}
    number = 0
    for document in documents:
        number += not document.continues
        names = values(document, stored)
        picture = f"pictures/document-{document.run if document.continues else number}.svg"
        pictures[f"docs/{picture}"] = side_by_side(
            [_chart(x, *names[x.title]) for x in document.panel]
        )
        run = stored[document.run]
        parts += [
            f"### {document.title}" if document.continues else f"## {number}. {document.title}",
            document.claim,
            f"![{'. '.join(panel.title for panel in document.panel)}](../{picture})",
            f"    {run.command}    # not tested: it takes about {max(1, round(run.seconds / 60))} min",
            *map(_wrapped, claims.filled(document.result, names).split("\n\n")),
        ]
        parts += (_paragraph(by_name[name]) for name in document.claims)
    parts += [
        "## All claims",
        "Each link leads to the document's claims, with their results and rules.",
    ]
    parts.append("\n".join(claims_page.summary(found, "../reference/claims.md")))
    text = "\n\n".join(part.strip("\n") for part in parts) + "\n"
    return {"docs/explanation/documents.md": text, **pictures}


def _paragraph(finding: claims.ClaimFinding) -> str:
    text = f"*{finding.claim.sentence}* **{finding.outcome_text.capitalize()}.** {finding.figure}"
    return _wrapped(f"{text} {claims.BY_MODEL}" if finding.claim.by_model else text)


def _wrapped(text: str) -> str:
    return textwrap.fill(text, 120, break_on_hyphens=False)


def _chart(panel: Panel, shown: Any, top: float) -> Chart | Bars:
    return (
        Chart(
            panel.title,
            shown,
            panel.axis,
            linear=True,
            dashed=panel.dashed,
            to_scale=panel.to_scale,
        )
        if panel.axis
        else Bars(panel.title, shown, top)
    )
