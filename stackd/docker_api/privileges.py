"""Conversion between Docker's `Privileges` JSON (SELinux, seccomp, AppArmor, no-new-privileges) and a stack file's
`security_opt`.
"""

from __future__ import annotations

import base64
import binascii
from typing import Any

from stackd.http.messages import HttpError
from stackd.spec.docker.body import Body
from stackd.spec.stack import ContainerSpec
from stackd.takeover import swarm_types

NO_NEW_PRIVILEGES = "no-new-privileges:true"

_UNLABELLED = "label=disable"
_LABELS = {"User": "label=user:", "Role": "label=role:", "Type": "label=type:", "Level": "label=level:"}
_SECCOMP = "seccomp="
_UNCONFINED = "unconfined"
_NO_PROFILE = "apparmor=unconfined"
_DEFAULT_MODES = (None, "", "default")


def options_of(privileges: swarm_types.Privileges) -> tuple[str, ...]:
    """Convert Docker's `Privileges` to the equivalent security options. Raises HttpError(400)."""
    selinux, found = privileges.selinux or {}, [NO_NEW_PRIVILEGES] if privileges.no_new_privileges else []
    found += [_UNLABELLED] if selinux.get("Disable") else []
    found += [f"{option}{selinux[name]}" for name, option in _LABELS.items() if selinux.get(name)]
    found += (
        [f"{_SECCOMP}{_profile(privileges.seccomp)}"] if (privileges.seccomp or {}).get("Mode") not in _DEFAULT_MODES else []
    )
    if (mode := (privileges.app_armor or {}).get("Mode")) not in _DEFAULT_MODES:
        if mode != "disabled":
            raise HttpError(400, f'invalid AppArmor mode "{mode}": must be one of default, disabled')
        found.append(_NO_PROFILE)
    return tuple(sorted(found))


def _profile(seccomp: Any) -> str:
    mode = seccomp["Mode"]
    if mode == _UNCONFINED:
        return _UNCONFINED
    if mode != "custom":
        raise HttpError(400, f'invalid seccomp mode "{mode}": must be one of default, unconfined, custom')
    try:
        return base64.b64decode(seccomp.get("Profile") or "", validate=True).decode()
    except (binascii.Error, TypeError, ValueError) as error:
        raise HttpError(400, f"cannot decode the seccomp profile: {error}") from error


def privileges_body(container: ContainerSpec) -> Body | None:
    """Return a container's `Privileges` JSON, or None if it would be empty. Options that the JSON can't express are omitted."""
    options, credentials = container.security_options, container.credentials
    body: Body = {}
    if credentials is not None:
        body["CredentialSpec"] = {"Config": credentials.config, "File": credentials.file, "Registry": credentials.registry}
    labels = {name: _value(options, option) for name, option in _LABELS.items()}
    if _UNLABELLED in options or any(labels.values()):
        body["SELinuxContext"] = {"Disable": _UNLABELLED in options, **labels}
    profile = _value(options, _SECCOMP)
    if profile == _UNCONFINED:
        body["Seccomp"] = {"Mode": _UNCONFINED}
    elif profile.startswith("{"):
        body["Seccomp"] = {"Mode": "custom", "Profile": base64.b64encode(profile.encode()).decode()}
    if _NO_PROFILE in options:
        body["AppArmor"] = {"Mode": "disabled"}
    if NO_NEW_PRIVILEGES in options:
        body["NoNewPrivileges"] = True
    return {"CredentialSpec": None, "SELinuxContext": None, **body} if body else None


def _value(options: tuple[str, ...], beginning: str) -> str:
    return next((option.removeprefix(beginning) for option in options if option.startswith(beginning)), "")
