"""The sources that deploy pull requests. Each is derived from its parent, and has no settings of its own (design/sources)."""

from __future__ import annotations

from stackd.base.time import SECOND, Duration
from stackd.engine.state.model import Service, Source
from stackd.engine.state.values.source_previews import PreviewOrigin
from stackd.engine.state.view import View
from stackd.spec.stack import TLS_AUTO, Route

MAX_POLL_INTERVAL = Duration(30 * SECOND)
"""A parent with a webhook may poll rarely, but that webhook announces only its own branch."""


def preview_source(parent: Source, number: int, ref: str, preview_id: str) -> Source:
    """Return the source that deploys the branch `ref` of a pull request. `parent` must have previews."""
    assert parent.previews is not None
    return Source(
        name=preview_source_name(parent.name, number),
        kind=parent.kind,
        location=parent.location,
        ref=ref,
        path=parent.path,
        interval_ns=min(parent.interval_ns, MAX_POLL_INTERVAL),
        allowed=(),
        credentials=parent.credentials,
        needs_approval=parent.needs_approval,
        signers=parent.signers,
        environment=parent.previews.environment,
        suffix=f"{parent.suffix}-pr-{number}",
        builder=parent.builder,
        auto_builder=parent.auto_builder,
        preview_of=PreviewOrigin(parent=parent.name, number=number, id=preview_id, settings=parent.previews),
    )


def preview_source_name(parent: str, number: int) -> str:
    return f"{parent}-pr-{number}"


def previews_of(view: View, parent: str) -> dict[int, Source]:
    """Return the sources of a parent's previews, by the number of their pull request."""
    return {
        source.preview_of.number: source
        for source in view.sources.values()
        if source.preview_of is not None and source.preview_of.parent == parent
    }


def origin_of_source(view: View, name: str) -> PreviewOrigin | None:
    """Return the pull request that a source deploys, or None for an ordinary source."""
    source = view.sources.get(name)
    return source.preview_of if source is not None else None


def origin_of_stack(view: View, name: str) -> PreviewOrigin | None:
    """Return the pull request that a stack comes from, or None unless a source has created it as a preview."""
    stack = view.stacks.get(name)
    return origin_of_source(view, stack.owner.source) if stack is not None else None


def is_selected(view: View, source: str, selection: str) -> bool:
    """Return True if a command for the source `selection` concerns `source`. One that names none leaves previews out."""
    if selection:
        return source == selection
    return origin_of_source(view, source) is None


def tls_of(view: View, service: Service, route: Route) -> str:
    """Return a route's `tls`. A preview gets the secret that an admin has named, which its own files may not refer to."""
    if route.tls != TLS_AUTO or (origin := origin_of_stack(view, service.stack)) is None:
        return route.tls
    return origin.settings.certificate or TLS_AUTO
