"""The value of an option that names a workload or a model: one that comes with raftdeck, or a Python file."""

from typing import Any, override

import click
from click.shell_completion import CompletionItem

from cluster.testing.chaos.workloads.catalog import is_file, located


class NameOrFile(click.Choice):  # type: ignore[type-arg]  # generic only in newer releases of click
    """One of the choices, or the path of a `.py` file, which is made absolute."""

    @override
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return the absolute path if the value names a `.py` file; otherwise the matching choice."""
        if is_file(value):
            return located(value)
        try:
            return super().convert(value, param, ctx)
        except click.BadParameter as error:
            self.fail(f"{error.message} Or give a file of your own that ends with .py.", param, ctx)

    @override
    def shell_complete(
        self, ctx: click.Context, param: click.Parameter, incomplete: str
    ) -> list[CompletionItem]:
        """Complete the names of the choices; if none matches, let the shell complete file names."""
        names = super().shell_complete(ctx, param, incomplete)
        return names or [CompletionItem(incomplete, type="file")]
