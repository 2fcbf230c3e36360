"""Interfaces that a deployment gets from its caller: the cluster, the user, the wait and the containers to take over."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager
from typing import Protocol

from stackd.api.control.service import ApplyRequest
from stackd.api.rpc.method import Unary
from stackd.api.views import WarningView
from stackd.cli.stack_files import StackLoadResult
from stackd.cli.wait.verdict import RolloutExpectation


class Cluster(Protocol):
    def call[Q, A](self, method: Unary[Q, A], request: Q) -> A: ...


class User(Protocol):
    """The user or program that has asked for the deployment."""

    def note(self, text: str) -> None: ...
    def progress(self, text: str) -> None: ...
    def warn(self, warnings: Sequence[WarningView]) -> None: ...

    def review(self, files: StackLoadResult) -> None:
        """Show the warnings about the stack files, and the files that were skipped."""

    def require_consent(self, effects: str) -> None:
        """Raise Refused unless the user agrees."""


class Follow(Protocol):
    def __call__(self, expectation: RolloutExpectation) -> None:
        """Show the rollout until it converges, or raise its failure."""


class Takeover(Protocol):
    """The Compose or Swarm containers that already run the stacks."""

    def describe(self) -> Sequence[str]:
        """Return a line about each container's future."""

    def replaced(self) -> Sequence[str]:
        """Return the names of the containers that will be stopped."""

    def adapt(self, request: ApplyRequest) -> ApplyRequest:
        """Return the request with the containers' images and nodes kept."""

    def offering(self) -> AbstractContextManager[None]:
        """Offer the containers to the tasks that are created inside the block."""

    def handing_over(self) -> AbstractContextManager[None]:
        """Stop Swarm's tasks as their successors start inside the block."""
