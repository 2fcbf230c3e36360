"""`stackd completion`. The package for servers has copies of its scripts, from packaging/deb."""

from __future__ import annotations

import click

from stackd.cli.core.options import example


@click.command(
    epilog=example('eval "$(stackd completion bash)"', "stackd completion fish > ~/.config/fish/completions/stackd.fish")
)
@click.argument("shell", type=click.Choice(("bash", "zsh", "fish")))
@click.pass_context
def completion(ctx: click.Context, shell: str) -> None:
    """Print a shell completion script."""
    from click.shell_completion import get_completion_class

    from stackd.cli.main import COMPLETE_VARIABLE

    kind = get_completion_class(shell)
    assert kind is not None  # click supports every shell in the Choice above
    click.echo(kind(ctx.find_root().command, {}, "stackd", COMPLETE_VARIABLE).source())
