"""Opens the forge of a source that has previews."""

from __future__ import annotations

from stackd.base.errors import StackdError
from stackd.engine.state.model import Source
from stackd.engine.state.values import NotificationSettings
from stackd.engine.state.values.source_previews import PreviewSettings
from stackd.engine.state.view import View
from stackd.manager.core.interfaces import BlobSealer
from stackd.manager.core.source_secrets import preview_token_label, unseal_credentials
from stackd.manager.notify.sender import forge_token
from stackd.notify.commit_status import Forge, detect_forge, repository_api
from stackd.notify.pull_requests import DocumentCache, ForgeClient


def open_forge(
    view: View, keys: BlobSealer, source: Source, settings: PreviewSettings, cache: DocumentCache | None = None
) -> ForgeClient:
    """Return a client. What `settings` lack is taken from those of commit statuses. Raises StackdError."""
    status = view.source_statuses.get(source.name)
    outlets = status.outlets if status is not None else NotificationSettings()
    try:
        forge = detect_forge(source.location, settings.forge or outlets.forge or "")
    except StackdError as error:
        message = f"cannot list the pull requests of {source.name}: its URL doesn't tell which forge it is on"
        raise StackdError(error.code, message, hint=f"pass --forge with one of {', '.join(Forge)}") from None
    try:
        if settings.sealed_token:
            token = keys.open_blob(settings.sealed_token, preview_token_label(source)).decode()
        else:
            token = forge_token(view, keys, source, outlets)
    except StackdError as error:
        if error.code not in ("news.token", "security.seal.broken"):
            raise
        message = f"cannot list the pull requests of {source.name}: there is no token for its forge"
        hint = "pass --token-file with a token that may read pull requests and comment on them"
        raise StackdError("news.token", message, hint=hint) from None
    api = repository_api(forge, source.location, token, outlets.api)
    return ForgeClient(api, unseal_credentials(source, keys).authority, cache)
