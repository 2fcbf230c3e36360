"""`stackd image outdated`: have the leader check now which tags have moved."""

from __future__ import annotations

from collections.abc import Sequence

import click

from stackd.api.control.tag_checks import CHECK_TAGS, CURRENT, CheckTagsRequest, TagCheckView
from stackd.base.errors import StackdError
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, output_option
from stackd.cli.render.formats import list_document, table
from stackd.cli.render.humanize import count


@click.command(epilog=example("stackd image outdated", "stackd image outdated shop -o json"))
@click.argument("stacks", nargs=-1, metavar="[STACK]...")
@output_option("table", "json")
@host_option
@pass_invocation
def outdated(invocation: Invocation, stacks: tuple[str, ...]) -> None:
    """Check now which tags have moved to a newer image.

    The leader asks the registries for the tags that services run, and for the bases of built images. Nothing is deployed, and
    higher version numbers are not searched for. JSON output also lists the current tags. Exits with 1 if a lookup fails.
    """
    with invocation.daemon() as daemon:
        checks = daemon.call(CHECK_TAGS, CheckTagsRequest(stacks=stacks)).items
    click.echo(list_document("TagCheckList", checks) if invocation.as_json else _format_checks(checks))
    if failed := [check for check in checks if check.code]:
        images = ", ".join(sorted({check.image for check in failed}))
        raise StackdError(failed[0].code, f"cannot check {images}: {failed[0].reason}")


def _format_checks(checks: Sequence[TagCheckView]) -> str:
    notable = [check for check in checks if check.state != CURRENT]
    if not checks:
        return "No service has a tag that can move."
    if not notable:
        return f"No tag has moved ({count(len({check.image for check in checks}), 'tag')} checked)."
    lines = [table(("IMAGE", "SERVICES", "STATE"), map(_row, notable))]
    if commands := dict.fromkeys(check.command for check in notable if check.command):
        lines += ["", "To deploy the newer images:", *(f"  {command}" for command in commands)]
    return "\n".join(lines)


def _row(check: TagCheckView) -> tuple[str, str, str]:
    image = f"{check.image} (base)" if check.is_base else check.image
    state = f"{check.state}: {check.reason}" if check.reason else check.state
    return image, ", ".join(check.services), state
