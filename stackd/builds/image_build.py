"""Builds one image with Docker's client, for a source's builder, `sync --build` and `apply --build` (design/builds). Blocks."""

from __future__ import annotations

import json
import os
import re
import shutil
import tempfile
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from stackd.base.errors import NotFound, StackdError
from stackd.base.records import Pairs
from stackd.builds.base_digests import BaseDigests
from stackd.builds.buildkit_switch import BuildKitObstacles, should_switch
from stackd.builds.docker import DockerCommands, run_docker
from stackd.builds.secrets import OutputGuard, secret_options
from stackd.images.logins import registry_of
from stackd.images.reference import is_pulled
from stackd.spec.builds.builder_differences import needs_buildkit, skipped_stages
from stackd.spec.builds.dockerfile import base_images, frontend_of, replace_images
from stackd.spec.builds.recipe import SecretValues
from stackd.spec.document import BuildDocument

_STEP_DIGEST = re.compile(r"#\d+ sha256:[0-9a-f]{64}")
"""A line that Docker 20.10 prints for each step. It would crowd out the last lines that explain a failure."""


@dataclass(frozen=True, kw_only=True)
class BuildPlan:
    """The input of one build. `subject` names it in messages, and `section` has its options.

    - `context`, `dockerfile`: absolute paths, or else a URL and an optional path within it.
    - `is_rebuild`: use no cache, and look for newer base images.
    - `bases`: the local name of another service's image, for each name in the Dockerfile that stands for one.
    - `private_registries`: those with their own CA. The engine reads it at each pull, but its BuildKit in Docker 20.10 only
      when the engine starts.
    """

    subject: str
    context: str
    dockerfile: str
    section: BuildDocument
    platform: str = ""
    is_rebuild: bool = False
    bases: Mapping[str, str] = field(default_factory=dict)
    private_registries: Collection[str] = ()
    secrets: SecretValues | None = None

    def read_dockerfile(self) -> str:
        """Return the Dockerfile's text, or "" if it is remote or unreadable, which Docker then reports."""
        if os.path.isabs(self.context):
            with suppress(OSError):
                return Path(self.dockerfile).read_bytes().decode(errors="surrogateescape")
        return ""

    def arguments(self, environment: Mapping[str, str]) -> dict[str, str]:
        """Return the build's arguments. Docker takes one without a value from its `environment`."""
        written = {name: value for name, value in self.section.args.items() if value is not None}
        return {name: environment[name] for name in self.section.args if name in environment} | written


class ImageBuild:
    """One run of a plan. `environment` is all that the client gets. Without `on_line`, it writes to this process's stderr."""

    def __init__(
        self,
        plan: BuildPlan,
        environment: Mapping[str, str],
        on_line: Callable[[str], None] | None = None,
        *,
        is_cancellable: bool = False,
    ) -> None:
        self._plan = plan
        self._on_line = on_line
        self._environment = dict(environment)
        # With this, buildx reports an ID that the containerd image store doesn't know.
        self._environment.pop("BUILDX_NO_DEFAULT_ATTESTATIONS", None)
        mask = OutputGuard(plan.secrets, self._say) if plan.secrets else None
        self._commands = DockerCommands(self._take_line if on_line else None, mask=mask, is_cancellable=is_cancellable)
        self.cancel = self._commands.cancel
        names = base_images(plan.read_dockerfile(), plan.arguments(environment), plan.section.target)
        self.base_images = [name for name in names if registry_of(name) and name not in plan.bases]
        """The images that the build may pull."""
        self._digests = BaseDigests(self.base_images)

    def run(self) -> str:
        """Build the image, and return its ID. Raises StackdError cli.build.failed, cli.docker.failed or cli.docker.missing."""
        try:
            options = self._prepare_bases()
            with tempfile.TemporaryDirectory() as scratch, secret_options(self._plan.secrets) as secrets:
                return self._build(Path(scratch), [*options, *secrets])
        except NotFound as error:
            hint = "install the docker CLI here, or build elsewhere and run `stackd image push`"
            raise NotFound(error.code, f"cannot build {self._plan.subject}: {error.message}", hint=hint) from None

    def base_digests(self) -> Pairs:
        """Return the tag and the digest of each registry's image that the finished build has used."""
        for tag in self._digests.tags:
            if details := self._inspect(tag):
                self._digests.read_details(tag, details)
        return self._digests.pairs()

    def must_fetch(self, image: str) -> bool:
        """Return True if the build can't succeed without asking the registry of an image that its Dockerfile names."""
        plan = self._plan
        if image not in self.base_images and image != frontend_of(plan.read_dockerfile()):
            return False
        return plan.is_rebuild or plan.section.pull or not self._inspect(image)

    def _say(self, line: str) -> None:
        self._commands.say(line)

    def _prepare_bases(self) -> list[str]:
        """Pull the base images that BuildKit can't, and return the options that follow for the build."""
        plan = self._plan
        private = [image for image in self.base_images if registry_of(image) in plan.private_registries]
        if not (plan.is_rebuild or plan.section.pull):
            for image in private:
                if not self._inspect(image):
                    self._pull(image, plan.platform)
            return []
        present = {image: details for image in self.base_images if (details := self._inspect(image))}
        renewed = [self._renew(image, details) for image, details in present.items()]
        if all(renewed) and not (private or plan.bases):  # --pull fails for any of these
            return ["--pull"]
        for image in self.base_images:
            if image not in present:
                self._pull(image, plan.platform)
        return []

    def _renew(self, image: str, details: Mapping[str, Any]) -> bool:
        """Pull an image that Docker has, or return False. `--pull` leaves its tag behind, to which the next build returns."""
        if not is_pulled(image, details):
            self._commands.say(f"{image} was built or loaded here, so it isn't pulled")
            return False
        try:
            self._pull(image, f"{details['Os']}/{details['Architecture']}")
        except StackdError:
            hides_origin = details.get("Descriptor") and "Identity" not in details  # the containerd store of Docker 28
            if not hides_origin:
                raise
            self._commands.say(f"warning: {image} cannot be pulled, and may have been built here, so Docker's copy is used")
            return False
        return True

    def _inspect(self, image: str) -> dict[str, Any]:
        """Return Docker's details of an image, or none if it doesn't have it."""
        try:
            return dict(json.loads(run_docker(self._environment, "image", "inspect", "--", image))[0])
        except StackdError:
            return {}

    def _pull(self, image: str, platform: str) -> None:
        self._commands.say(f"fetching {image}")
        options = [f"--platform={platform}"] if platform else []
        if self._commands.run(self._environment, "pull", *options, "--", image):
            message = f"cannot build {self._plan.subject}: docker pull failed for its base image {image}"
            raise StackdError("cli.docker.failed", message)

    def _build(self, scratch: Path, own_options: list[str]) -> str:
        plan = self._plan
        id_file = scratch / "id"
        options = [f"--iidfile={id_file}"]
        if text := self._rewritten_dockerfile():
            options.append(f"--file={self._write_dockerfile(scratch, text)}")
        elif plan.dockerfile:
            options.append(f"--file={plan.dockerfile}")
        options += [*own_options, *_build_options(plan)]
        words = ["build", *options, "--", plan.context]
        if should_switch(self._environment, plan.section.network):
            status = self._run_switched(words)
        else:
            status = self._commands.run(self._environment, *words)
        if status:
            message = f"cannot build {plan.subject}: docker build exited with {status}; nothing was deployed"
            raise StackdError("cli.build.failed", message, hint="see Docker's output above")
        return id_file.read_text().strip()

    def _run_switched(self, words: list[str]) -> int:
        """Build with BuildKit in place of the classic builder, which gets its turn if only BuildKit is in the way."""
        environment = self._environment | {"DOCKER_BUILDKIT": "1"}
        if self._needs_buildkit():
            status = self._commands.run(environment, *words)
            advice = "only BuildKit can build this image, so copy a file from that stage to run it"
        else:
            obstacles = BuildKitObstacles()
            status = self._commands.run(environment | {"BUILDKIT_PROGRESS": "plain"}, *words, watch=obstacles.read_line)
            advice = "set DOCKER_BUILDKIT=0 to run every stage"
            if status and obstacles.cause:
                return self._run_classic(words, obstacles.cause)
        if not status:
            self._name_skipped_stages(advice)
        return status

    def _run_classic(self, words: list[str], cause: str) -> int:
        self._commands.say(
            f"warning: {cause}, so {self._plan.subject} is built again with the classic builder; "
            "set DOCKER_BUILDKIT=0 to start with that"
        )
        return self._commands.run(self._environment | {"DOCKER_BUILDKIT": "0"}, *words)

    def _needs_buildkit(self) -> bool:
        plan = self._plan
        if plan.secrets or os.path.exists(f"{plan.dockerfile}.dockerignore"):  # the classic builder would copy ignored files
            return True
        return needs_buildkit(plan.read_dockerfile(), plan.arguments(self._environment), plan.section.target)

    def _name_skipped_stages(self, advice: str) -> None:
        plan = self._plan
        for stage in skipped_stages(plan.read_dockerfile(), plan.arguments(self._environment), plan.section.target):
            self._commands.say(
                f"warning: BuildKit skipped the stage {stage} of {plan.subject}, because the image doesn't use it; {advice}"
            )

    def _rewritten_dockerfile(self) -> str:
        """Return a text that names the other services' images, or "" without any. Docker 20.10 lacks `--build-context`."""
        plan = self._plan
        if not plan.bases:
            return ""
        return replace_images(plan.read_dockerfile(), plan.arguments(self._environment), plan.bases)

    def _write_dockerfile(self, scratch: Path, text: str) -> Path:
        plan = self._plan
        copy = scratch / "Dockerfile"
        copy.write_bytes(text.encode(errors="surrogateescape"))
        with suppress(FileNotFoundError):
            shutil.copyfile(f"{plan.dockerfile}.dockerignore", f"{copy}.dockerignore")
        return copy

    def _take_line(self, line: str) -> None:
        self._digests.read_line(line)
        if self._on_line is not None and not _STEP_DIGEST.fullmatch(line):
            self._on_line(line)


def _build_options(plan: BuildPlan) -> Iterator[str]:
    """Yield the options of `docker build`, except its paths."""
    build = plan.section
    yield from (f"--build-arg={name}" if value is None else f"--build-arg={name}={value}" for name, value in build.args.items())
    yield from (f"--label={name}={value}" for name, value in build.labels.items())
    yield from (f"--cache-from={image}" for image in build.cache_from)
    yield from (f"--add-host={host}" for host in build.extra_hosts)
    single = {"network": build.network, "target": build.target, "platform": plan.platform}
    yield from (f"--{option}={value}" for option, value in single.items() if value)
    if plan.is_rebuild or build.no_cache:
        yield "--no-cache"
