"""`raftdeck completion`: prints click's script for a shell. `completers` has the names it offers."""

import click
from click.shell_completion import get_completion_class

from dashboard.cli.common.commands import verb


@verb(
    "completion",
    example='eval "$(raftdeck completion bash)"    # in ~/.bashrc\n'
    'eval "$(raftdeck completion zsh)"     # in ~/.zshrc, after compinit\n'
    "raftdeck completion fish | source     # in ~/.config/fish/config.fish",
)
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(context: click.Context, /, shell: str) -> None:
    """Print the script that completes commands on Tab.

    It completes verbs, options, clusters, scenarios and nodes.
    """
    completion_class = get_completion_class(shell)
    assert completion_class is not None
    root_command = context.find_root().command
    # The script calls raftdeck with this environment variable set, and click then prints the completions.
    script = completion_class(root_command, {}, "raftdeck", "_RAFTDECK_COMPLETE").source()
    # click's script for fish cuts a completion at its first comma, and "n1,n2" has one.
    click.echo(script.replace('string split ","', 'string split --max 1 ","'))
