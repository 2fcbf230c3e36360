"""Admission of the original form (the "spelling") in which a Docker client wrote a service's spec (`docker_api.spelling`)."""

from __future__ import annotations

import msgspec

from stackd.engine.admit.inputs import Applied, RecordSpelling
from stackd.engine.state.draft import Draft
from stackd.engine.state.releases.definitions import is_same_settings


def record_spelling(draft: Draft, given: RecordSpelling) -> Applied:
    """Store the original form in which a Docker client wrote a service's spec, and give the service a new version, as Swarm
    does for every update.

    The command follows the one that creates or changes the service, if there is any, and does nothing if that was refused.
    """
    service = draft.service_named(given.name)
    if service is None or service.version not in (given.version, draft.next_version):
        return Applied(changed=False)
    if service.submitted.spec != given.spec or not is_same_settings(service.submitted.settings, given.settings):
        return Applied(changed=False)
    draft.put(msgspec.structs.replace(service, docker_spelling=given.spelling, version=draft.next_version))
    return Applied(changed=True, version=draft.next_version)
