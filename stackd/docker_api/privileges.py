"""Conversion between Docker's `Privileges` JSON (SELinux, seccomp, AppArmor, no-new-privileges) and a stack file's
`security_opt`.
"""

from __future__ import annotations

import base64

from msgspec import UNSET

from stackd.http.messages import HttpError
from stackd.spec.docker import swarm
from stackd.spec.docker.api_object import absent
from stackd.spec.stack import ContainerSpec

NO_NEW_PRIVILEGES = "no-new-privileges:true"

_UNLABELLED = "label=disable"
_LABELS = {name: f"label={name}:" for name in ("user", "role", "type", "level")}
_SECCOMP = "seccomp="
_UNCONFINED = "unconfined"
_NO_PROFILE = "apparmor=unconfined"
_DEFAULT_MODES = ("", "default")


def options_of(privileges: swarm.Privileges) -> tuple[str, ...]:
    """Convert Docker's `Privileges` to the equivalent security options. Raises HttpError(400)."""
    found = [NO_NEW_PRIVILEGES] if privileges.no_new_privileges else []
    if selinux := privileges.selinux:
        found += [_UNLABELLED] if selinux.disable else []
        found += [option + value for name, option in _LABELS.items() if (value := getattr(selinux, name))]
    if privileges.seccomp and privileges.seccomp.mode not in _DEFAULT_MODES:
        found.append(_SECCOMP + _profile(privileges.seccomp))
    if privileges.app_armor and (mode := privileges.app_armor.mode) not in _DEFAULT_MODES:
        if mode != "disabled":
            raise HttpError(400, f'invalid AppArmor mode "{mode}": must be one of default, disabled')
        found.append(_NO_PROFILE)
    return tuple(sorted(found))


def _profile(seccomp: swarm.Seccomp) -> str:
    if seccomp.mode == _UNCONFINED:
        return _UNCONFINED
    if seccomp.mode != "custom":
        raise HttpError(400, f'invalid seccomp mode "{seccomp.mode}": must be one of default, unconfined, custom')
    try:
        return base64.b64decode(seccomp.profile, validate=True).decode()
    except ValueError as error:
        raise HttpError(400, f"cannot decode the seccomp profile: {error}") from error


def privileges_of(container: ContainerSpec) -> swarm.Privileges:
    """Return a container's `Privileges`, without the security options that they can't express."""
    options, credentials = container.security_options, container.credentials
    if not options and credentials is None:
        return absent(swarm.Privileges)
    selinux = swarm.SeLinux(_UNLABELLED in options, **{name: _value(options, option) for name, option in _LABELS.items()})
    return swarm.Privileges(
        credential_spec=swarm.CredentialSpec.of_record(credentials) if credentials else None,
        selinux=None if selinux == swarm.SeLinux() else selinux,
        seccomp=_seccomp(_value(options, _SECCOMP)),
        app_armor=swarm.AppArmor("disabled") if _NO_PROFILE in options else None,
        no_new_privileges=NO_NEW_PRIVILEGES in options or UNSET,
    ).unless_empty()


def _seccomp(profile: str) -> swarm.Seccomp | None:
    if profile.startswith("{"):
        return swarm.Seccomp("custom", base64.b64encode(profile.encode()).decode())
    return swarm.Seccomp(_UNCONFINED) if profile == _UNCONFINED else None


def _value(options: tuple[str, ...], beginning: str) -> str:
    return next((option.removeprefix(beginning) for option in options if option.startswith(beginning)), "")
