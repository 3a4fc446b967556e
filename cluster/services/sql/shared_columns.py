"""Writes outer joins with ON instead of USING or NATURAL.

DataFusion 56 takes the shared column from one of the tables, so it is NULL where that table has no match. Its value
must come from the side whose rows the join keeps. `*` has it at its place in the left table, as in DuckDB.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import datafusion
from sqlglot import exp

from cluster.services.sql.scopes import columns_of, name_of
from cluster.services.sql.syntax import quoted, tokens_of
from cluster.services.sql.tree import Edit, span_of, text_of

MARK: Final = " (shared by raftdeck)"
"""Ends the name of a result column until the query has been planned."""


class _Column(NamedTuple):
    name: str
    text: str
    is_shared: bool = False
    mark: str = ""

    @property
    def is_computed(self) -> bool:
        return not self.text.startswith('"')

    @property
    def selected(self) -> str:
        return f"{self.text} AS {quoted(self.name + self.mark)}" if self.is_computed else self.text


def sharing_joins(node: exp.Expr) -> list[exp.Join]:
    """Return the joins with USING or NATURAL if a node is a SELECT, without those of its subqueries."""
    joins = (x for x in _own_nodes(node) if isinstance(x, exp.Join)) if node.key == "select" else ()
    return [x for x in joins if x.args.get("using") or x.method == "NATURAL"]


def shares_outer_columns(node: exp.Expr) -> bool:
    """Tell whether a node is a SELECT whose shared columns the engine may take from the wrong table."""
    sharing = sharing_joins(node)
    sides = {x.side for x in sharing} - {""}
    if sides == {"LEFT"} and len(sharing) == 1:  # a name stands for the left column
        return any(x.key == "star" for x in node.expressions)
    return bool(sides)


def with_on(select: exp.Expr, query: str, context: datafusion.SessionContext) -> list[Edit]:
    """Return the edits that free one SELECT of USING and NATURAL."""
    writer = _Writer(query, context)
    columns = writer.joined(select.args["from_"].this, select)
    if select.parent is None:  # the engine allows no `b.x` beside an `x` that has no table
        columns = [x._replace(mark=MARK) for x in columns]
    outputs = writer.select(select, columns)
    for part in select.iter_expressions():
        if part.arg_key not in ("expressions", "from_", "joins", "with_"):
            visible = columns
            if part.arg_key in ("order", "distinct"):  # the columns of the result come first
                visible = [x for x in columns if x.name not in outputs]
                visible += [x for x in outputs.values() if x]
            writer.resolve(part, visible)
    return writer.edits


def _own_nodes(node: exp.Expr) -> Iterator[exp.Expr]:
    """Yield the nodes down to the next SELECT, including that."""
    return node.dfs(prune=lambda x: x is not node and isinstance(x, exp.Select))


@dataclass
class _Writer:
    query: str
    context: datafusion.SessionContext
    edits: list[Edit] = field(default_factory=list)

    def joined(self, first: exp.Expr, owner: exp.Expr) -> list[_Column]:
        """Return the columns of `first` after the joins of `owner`, and rewrite those."""
        earlier: list[_Column] = []
        left = self._table(first) if first is owner else self.joined(first, first)
        for join in owner.args.get("joins") or ():
            right = self.joined(join.this, join.this)
            if self.query[span_of(join)[0]] == ",":  # it binds less tightly than JOIN
                earlier, left = earlier + left, right
            else:
                left = self._join(join, left, right)
        return earlier + left

    def _table(self, source: exp.Expr) -> list[_Column]:
        if source.key == "subquery" and _has_tables(source):
            inner = self.joined(source.this, source.this)
            names = [x.name for x in inner]
            if not source.alias:
                return inner
        else:
            names = columns_of(text_of(source, self.query), source, self.query, self.context)
        if source.alias:
            table = name_of(source.args["alias"].this)
        elif isinstance(source.this, exp.Identifier):
            table = name_of(source.this)
        else:
            table = f"table {(end := span_of(source)[1])}"
            self.edits.append(Edit(end, end, f" AS {quoted(table)} "))
        return [_Column(x, f"{quoted(table)}.{quoted(x)}") for x in names]

    def _join(self, join: exp.Expr, left: list[_Column], right: list[_Column]) -> list[_Column]:
        start, end = span_of(join)
        side, others = join.text("side").upper(), {x.name: x for x in right}
        names = [name_of(x) for x in join.args.get("using") or ()]
        if is_natural := join.text("method").upper() == "NATURAL":
            names = [x.name for x in left if x.name in others]
        shared = {x.name: x for x in reversed(left) if x.name in names}
        on = " AND ".join(f"{shared[x].text} = {others[x].text}" for x in names) or "true"
        if is_natural:
            self.edits += [Edit(start, start + len("natural"), ""), Edit(end, end, f" ON {on} ")]
        elif names:
            words = (x for x in tokens_of(self.query) if span_of(join.this)[1] <= x.start < end)
            using = max(
                x.start for x in words if self.query[x.start : x.end + 1].lower() == "using"
            )
            self.edits.append(Edit(using, end, f" ON {on} "))
        elif condition := join.args.get("on"):
            self.resolve(condition, left + right)
        if join.text("kind").upper() in ("SEMI", "ANTI"):
            return right if side == "RIGHT" else left

        def merged(column: _Column) -> _Column:
            other = others[column.name].text
            texts = {"RIGHT": other, "FULL": f"coalesce({column.text}, {other})"}
            return _Column(column.name, texts.get(side, column.text), is_shared=True)

        kept = [merged(x) if x is shared.get(x.name) else x for x in left]
        return kept + [x for x in right if x.name not in shared]

    def select(self, select: exp.Expr, columns: list[_Column]) -> dict[str, _Column | None]:
        """Rewrite the list of a SELECT. Return the names that it defines, each with its marked column."""
        shared = {x.name: x for x in columns if x.is_shared}
        names: dict[str, _Column | None] = {}
        computed = set[str]()
        for item in select.expressions:
            if item.key == "star":
                chosen = self._expand(item, columns)
            elif _is_bare(item) and name_of(item) in shared:
                chosen = [shared[name_of(item)]]
                self.edits.append(Edit(*span_of(item), f" {chosen[0].selected} "))
            else:
                self.resolve(item, columns)
                names |= {name_of(item.args["alias"]): None} if item.key == "alias" else {}
                continue
            computed |= {x.name for x in chosen if x.is_computed and not x.mark}
            for column in (x for x in chosen if x.is_computed):
                marked = column._replace(text=quoted(column.name + MARK), is_shared=True)
                names[column.name] = marked if column.mark else None
        for n, item in enumerate(select.expressions):  # as the engine names repeated columns
            if item.key == "column" and item.table and name_of(item.this) in computed:
                end = span_of(item)[1]
                self.edits.append(Edit(end, end, f" AS {quoted(f'{name_of(item.this)}:{n}')} "))
        return names

    def _expand(self, star: exp.Expr, columns: list[_Column]) -> list[_Column]:
        if star.args.get("rename") or star.args.get("ilike"):
            raise LookupError("only EXCLUDE and REPLACE can follow the star")
        omitted = {name_of(x) for x in star.args.get("except_") or ()}
        replaced = {}
        for item in star.args.get("replace") or ():
            own = _Writer(self.query, self.context)
            own.resolve(item, columns)
            replaced[name_of(item.args["alias"])] = f"({text_of(item.this, self.query, own.edits)})"
        chosen = [
            x._replace(text=replaced.get(x.name, x.text)) for x in columns if x.name not in omitted
        ]
        computed = {x.name for x in chosen if x.is_computed and not x.mark}
        text = ", ".join(
            f"{x.text} AS {quoted(f'{x.name}:1')}"
            if x.name in computed and not x.is_computed
            else x.selected
            for x in chosen
        )
        self.edits.append(Edit(*span_of(star), f" {text} "))
        return chosen

    def resolve(self, part: exp.Expr, columns: list[_Column]) -> None:
        """Replace the names of shared columns, also in subqueries that have no such column."""
        shared = {x.name: x for x in columns if x.is_shared}
        for node in _own_nodes(part):
            if _is_bare(node) and name_of(node) in shared:
                self.edits.append(Edit(*span_of(node), f" {shared[name_of(node)].text} "))
            elif node is not part and isinstance(node, exp.Select):
                used = {name_of(x) for x in node.find_all(exp.Column) if _is_bare(x)}
                if used := used.intersection(shared):
                    used -= {name_of(x.args["alias"]) for x in node.expressions if x.key == "alias"}
                    if source := node.args.get("from_"):
                        own = _Writer(self.query, self.context).joined(source.this, node)
                        used -= {x.name for x in own}
                    self.resolve(node, [shared[x] for x in used])


def _has_tables(brackets: exp.Expr) -> bool:
    """Tell whether brackets hold a table or joins, instead of a query."""
    inner = brackets.this
    if inner.key == "subquery":
        return bool(inner.alias or inner.args.get("joins")) or _has_tables(inner)
    return isinstance(inner, exp.Table)


def _is_bare(node: exp.Expr) -> bool:
    return isinstance(node, exp.Column) and not node.table and node.arg_key != "using"
