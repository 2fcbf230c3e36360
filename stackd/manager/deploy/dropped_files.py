"""The hazard of a planned step that would give up the database or uploads in a service's container (design/volumes). Pure.

It isn't among the `FINDERS`, which see a change before its tags are resolved. Whether a container can stay is known only then.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from msgspec.structs import replace

from stackd.engine.slots.slots import spec_of
from stackd.engine.state.model import Service
from stackd.engine.state.rollbacks import is_restored
from stackd.engine.state.sources.ownership import source_of
from stackd.engine.state.values.layers import DataFolder
from stackd.engine.state.view import View
from stackd.engine.state.volumes.given_up_data import adds_second_replica, given_up_folders, needed_data
from stackd.engine.state.volumes.outside_data import added_storage, describe_folders
from stackd.manager.views.hazards.data_choices import commands_to_keep, ways_to_keep, ways_to_name_database
from stackd.spec.hazards import Hazard
from stackd.spec.stack import ServiceSettings, TaskSpec

FILES_DROPPED = "volume.files_dropped"


class Step(NamedTuple):
    """The version that a user's change gives to a service. `spec` is complete, and has its tag resolved.

    - `stack`, `key`: the place of the change in a stack file. They are "" for a command.
    - `successor`: the full name of the new service that takes its place, after a rename or a change of its mode.
    - `is_recreated`: its containers are replaced even if their spec stays.
    - `is_retry`: the service has that version already, and its failed or paused update goes on.
    """

    service: Service
    spec: TaskSpec
    settings: ServiceSettings
    stack: str = ""
    key: str = ""
    successor: str = ""
    is_recreated: bool = False
    is_retry: bool = False

    @property
    def adds_second_replica(self) -> bool:
        return adds_second_replica(self.service, self.settings)


def affects_containers(view: View, step: Step) -> bool:
    """Return False if a step replaces no task, and adds no second replica. An update that is under way was decided earlier."""
    if step.successor or step.is_recreated or step.adds_second_replica:
        return True
    row = view.specs.get(step.service.submitted.spec)
    if row is not None and replace(row.spec, force=step.spec.force) != step.spec:
        return True
    return step.is_retry and not is_restored(view, step.service)  # a rollback is never held


def find_dropped_files(view: View, step: Step) -> Iterator[Hazard]:
    """Yield a hazard for each folder with data that a task would lack after the step."""
    if not affects_containers(view, step):
        return
    # Only a replica's own next task copies data into a volume. Any other task would find the volume empty.
    is_separate = bool(step.successor) or step.adds_second_replica
    if is_separate:
        folders = [folder for _, folder in needed_data(view, step.service, step.settings)]
    else:
        folders = list(given_up_folders(view, step.service, step.spec, step.settings, is_recreated=step.is_recreated))
    for folder in dict.fromkeys(folders):
        yield Hazard(
            code=FILES_DROPPED,
            subject=folder.path,
            message=f"{step.service.name} keeps {describe_folders([folder])}, outside its volumes, which {_effect(step)}",
            choices=_choices(view, step, folder, is_separate=is_separate),
            key=f"services.{step.key}" if step.key else "",
        )


def _effect(step: Step) -> str:
    if step.successor == step.service.name:
        return "the change of its mode would drop"
    if step.successor:
        return f"it would not have under the name {step.successor}"
    if step.adds_second_replica:
        return "a second replica would not have"
    return "this release would drop" if step.key else "this update would drop"


def _choices(view: View, step: Step, folder: DataFolder, *, is_separate: bool) -> tuple[str, ...]:
    if step.key:
        ways = ways_to_keep(step.service, folder, step.settings.disposable_paths, is_separate=is_separate)
    else:
        ways = commands_to_keep(step.service, folder, is_from_source=bool(source_of(view, step.service.stack)))
    if is_separate:
        return ways
    earlier_targets = {mount.target for mount in spec_of(view, step.service.spec).container.mounts}
    return (*ways, *ways_to_name_database(folder, added_storage(step.spec, earlier_targets), in_file=bool(step.key)))
