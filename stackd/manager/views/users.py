"""Problems of the cluster's remote users. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.api.views import ACT, ProblemView
from stackd.engine.state.view import View


def user_problems(view: View) -> Iterator[ProblemView]:
    """Yield a problem for each user as whom the CI jobs of any repository can log in. Earlier releases accepted such users."""
    for user in view.users.values():
        if user.oidc is not None and (claim := user.oidc.missing_claim):
            yield ProblemView(
                level=ACT,
                kind="user",
                code="cluster.user.oidc",
                subject=user.name,
                what=f"other people's CI jobs can log in as {user.name}",
                why=f"anybody can get tokens from {user.oidc.issuer}, and no claim names a repository or its owner",
                next=f"run `stackd cluster ca user {user.name} --rm`, and add the user again with `--claim {claim}=VALUE`",
            )
