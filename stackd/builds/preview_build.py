"""Builds the image of a pull request, from only the base images that it may use (design/sources). Blocks.

Merely withholding logins wouldn't hide a private image that the node has cached.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from concurrent.futures import wait
from contextlib import suppress
from functools import partial

from stackd.base.errors import StackdError
from stackd.builds.docker import run_docker
from stackd.builds.image_build import BuildPlan, ImageBuild
from stackd.images.logins import RegistryLogin
from stackd.images.preview_access import check_preview_access
from stackd.spec.builds.preview_dockerfile import CHECKED_BASES, PreviewDockerfile, check_instructions
from stackd.spec.builds.preview_images import PREVIEW_LIMIT
from stackd.util.threads import run_detached

MAX_BASES = 16
CANCEL_POLL_SECONDS = 0.1


class PreviewBuild(ImageBuild):
    """Gives BuildKit each base under a local name, so that it can't fetch another image than the one that was checked.

    A base that Docker has is never pulled again, because other builds use its tag.
    """

    def __init__(
        self, plan: BuildPlan, environment: Mapping[str, str], on_line: Callable[[str], None], logins: tuple[RegistryLogin, ...]
    ) -> None:
        assert plan.secrets is not None  # their scope keeps the cache apart
        super().__init__(plan, environment, on_line, is_cancellable=True)
        self._logins = logins
        self._tags: list[str] = []
        self._text = ""

    def run(self) -> str:
        try:
            return super().run()
        finally:
            if self._tags:
                with suppress(StackdError):  # the next build of a preview takes these names over
                    run_docker(self._environment, "image", "rm", "--no-prune", "--", *self._tags)

    def _prepare_bases(self) -> list[str]:
        plan = self._plan
        architecture = run_docker(self._environment, "version", "--format={{.Server.Arch}}").strip()
        dockerfile = PreviewDockerfile(plan.read_dockerfile(), plan.arguments({}), architecture)
        images = dockerfile.images(plan.section.target)
        if len(images) > MAX_BASES:
            raise StackdError(PREVIEW_LIMIT, f"a preview's build may not use more than {MAX_BASES} images")
        tags = {image: f"{CHECKED_BASES}:{index}" for index, image in enumerate(images)}
        self._text = dockerfile.with_images(tags)
        for image, tag in tags.items():
            run_docker(self._environment, "tag", "--", self._check_base(image), tag)
            self._tags.append(tag)
            self._say(f"{tag} is {image}")
        return []

    def _check_base(self, image: str) -> str:
        """Return the ID of a base image that the preview may use. Raises StackdError."""
        self._commands.check_not_cancelled()
        own = self._plan.bases.get(image)
        if own is None:
            self._check_access(image)
            if not self._inspect(image):
                self._pull(image, "")
        details = self._inspect(own or image)
        if not details:
            raise StackdError("cli.docker.failed", f"cannot build {self._plan.subject}: Docker lacks its base image {image}")
        for trigger in (details.get("Config") or {}).get("OnBuild") or ():
            check_instructions(trigger.removeprefix("\ufeff"), allowed=())
        return str(details["Id"])

    def _check_access(self, image: str) -> None:
        """Ask the registry in another thread, so that a slow one can't keep a cancelled build on its builder."""
        checking = run_detached(partial(check_preview_access, image, self._logins), "registry access")
        while not wait([checking], CANCEL_POLL_SECONDS).done:
            self._commands.check_not_cancelled()
        checking.result()

    def _rewritten_dockerfile(self) -> str:
        return self._text
