"""Lists the kept anonymous volumes that a new image would start on, and describes the files that they would hide. Pure.

One line in a log makes an image's `VOLUME /www` data, and every later release would then serve the old pages. Under Compose's
rules that is what the file has asked for, and a database's directory is meant to outlive its image.
"""

from __future__ import annotations

import posixpath
import shlex
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from stackd.api.agent.data_paths import ChangedFilesReport
from stackd.base.control_characters import escape_line
from stackd.engine.admit.inputs import Violation
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.sources.ownership import source_of
from stackd.engine.state.status import Volume
from stackd.engine.state.values.layers import is_in_any
from stackd.engine.state.view import View
from stackd.engine.state.volumes.slot_volumes import kept_copies
from stackd.manager.deploy.data_paths.replicas import image_of, last_runs
from stackd.manager.deploy.dropped_files import Step
from stackd.manager.deploy.hazard_gate import violations_of
from stackd.manager.views.hazards.data_choices import in_yaml
from stackd.spec.hazards import Hazard
from stackd.spec.stack import TaskSpec
from stackd.spec.volumes.mount_targets import is_database_directory

HIDES_FILES = "volume.hides_files"


class KeptUnderNewImage(NamedTuple):
    """A copy of an anonymous volume that a step's image would get. `old` is the version that has last run on it."""

    step: Step
    old: TaskSpec
    copy: Volume

    @property
    def covered(self) -> tuple[str, ...]:
        """Return the paths inside the volume at which the new version mounts something else."""
        container = self.step.spec.container
        targets = (
            *(mount.target for mount in container.mounts),
            *(ref.target for ref in (*container.configs, *container.secrets)),
        )
        return tuple(sorted(path for path in map(posixpath.normpath, targets) if path.startswith(f"{self.copy.target}/")))


def kept_under_new_images(view: View, steps: Iterable[Step]) -> Iterator[KeptUnderNewImage]:
    if not view.supports(14):
        return  # `hides_image` couldn't be stored yet
    for step in steps:
        if step.successor or step.spec.lifecycle:
            continue
        copies = [copy for copy in kept_copies(view, step.service, step.spec) if _must_not_hide(step, copy.target)]
        if not copies or image_of(spec_of(view, step.service.submitted.spec)) == image_of(step.spec):
            continue
        for slot, node_id, old in last_runs(view, step.service):
            for copy in copies:
                is_own = copy.node_id == node_id and any(holder.slot == slot for holder in copy.holders)
                if is_own and image_of(old) != image_of(step.spec):
                    yield KeptUnderNewImage(step, old, copy)


def _must_not_hide(step: Step, target: str) -> bool:
    if is_in_any(target, (*step.settings.disposable_paths, *step.settings.hides_image_paths)):
        return False
    return not is_database_directory(step.spec.container, target)


def hidden_files_hazard(view: View, kept: KeptUnderNewImage, report: ChangedFilesReport) -> Hazard | None:
    """Return the question about what a node has found, or None if there is none."""
    step, _, copy = kept
    image = step.spec.container.image
    written = f"{step.service.name} has written to the anonymous volume at {copy.target}"
    choices = _keys(step, copy) if step.key else _commands(view, step, copy)
    if report.count:
        files = escape_line(report.first)
        if report.count > 1:
            files += f" and {report.count - 1} more"
        message = f"{written}, which would hide what the new {image} has changed there: {files}"
    elif report.is_pending:
        message = f"{written}, which may hide files of the new {image}, but {copy.hostname} is still reading that image"
        choices = ("try again in a minute, which a source does by itself", *choices)
    else:
        return None
    key = f"services.{step.key}" if step.key else ""
    return Hazard(code=HIDES_FILES, subject=copy.target, message=message, choices=choices, key=key)


def hidden_file_violations(found: Iterable[tuple[Step, Hazard]]) -> list[Violation]:
    return [violation for step, hazard in found for violation in violations_of(step.stack, [hazard])]


def _keys(step: Step, copy: Volume) -> tuple[str, ...]:
    disposable = ", ".join(map(in_yaml, (*step.settings.disposable_paths, copy.target)))
    hiding = ", ".join(map(in_yaml, (*step.settings.hides_image_paths, copy.target)))
    return (
        f"to use the image's files without what was written, set `x-stackd: {{volumes: {{disposable: [{disposable}]}}}}`",
        f"to go on with the volume's files, set `x-stackd: {{volumes: {{hides_image: [{hiding}]}}}}`",
    )


def _commands(view: View, step: Step, copy: Volume) -> tuple[str, ...]:
    update = f"stackd service update {step.service.name}"
    if source_of(view, step.service.stack):
        update += " --override"
    mount = shlex.quote(f"type=volume,source={copy.name},target={copy.target}")
    return (
        f"to use the image's files without what was written, first run `{update} --disposable-add {shlex.quote(copy.target)}`",
        f"to go on with the volume's files, first run `{update} --mount-add {mount}`",
    )
