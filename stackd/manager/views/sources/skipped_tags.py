"""Names the release tags that sources don't deploy. No I/O."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.api.views import KNOW, ProblemView
from stackd.engine.state.view import View


def skipped_tag_problems(view: View) -> Iterator[ProblemView]:
    """Yield a warning for each skipped tag. Nobody is notified, because pushing a pre-release is ordinary work."""
    for status in view.source_statuses.values():
        if status.known_tags is None:
            continue
        for tag in status.known_tags.skipped:
            yield ProblemView(
                level=KNOW,
                kind="warning",
                subject=status.name,
                source=status.name,
                what=f"source {status.name} doesn't deploy the tag {tag.name}",
                why=tag.skipped,
                expected=True,
            )
