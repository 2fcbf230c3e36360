"""Offers new passwords for a stack's own databases and admins at its first launch, if the present ones are no secret.

A password changes in all its uses, or not at all. Findings name variables, and never their values.
"""

from __future__ import annotations

import base64
import hmac
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from stackd.launch import env_files, sharing
from stackd.launch.accounts import Account, find_accounts, is_spare_root
from stackd.launch.application import Application, Service
from stackd.launch.findings import Edit, Finding, Findings
from stackd.launch.password_uses import NEW, Untraceable, Uses, Variable, find_uses
from stackd.launch.repository import joined
from stackd.launch.secret_files import secret_files, variable_edits
from stackd.spec.env.dotenv import VARIABLES_FILE
from stackd.spec.env.encrypted_variables import ENCRYPTED_SUFFIX
from stackd.spec.env.placeholders import PLACEHOLDER
from stackd.spec.volumes.mount_kinds import MountKind, mount_kind

PASSWORDS = "passwords"
TO_GENERATE = "change-me"
"""Lets the files load while a required password is still empty."""

_PLACEHOLDER_TEXT = re.compile(
    r"!?(please|to)?[-_ ]?(change|replace)[-_ ]?(me|this|it)([-_ ][-_ a-z]*|\d{0,3})!?|<.*>|x{3,}|\*{3,}|todo|1234\d{0,5}"
    r"|((your|my|some|a|super|strong|secure|db|database|root|admin)[-_ ]?)*(pass(word)?|secret|admin|root|example|test)"
    r"([-_ ]?(password|here))?(123)?",
    re.IGNORECASE,
)
_LENGTH = 28


@dataclass(slots=True)
class _Group:
    """The accounts that get one password, because a variable or a key serves several of them."""

    accounts: list[Account]
    uses: Uses

    @property
    def places(self) -> set[object]:
        return {*self.uses.variables, *self.uses.keys}


def offer_passwords(application: Application, findings: Findings) -> None:
    if application.first_launch is None or application.is_deployed or _has_encrypted_values(application):
        return
    accounts = list(find_accounts(application))
    groups: list[_Group] = []
    kept: list[Account] = []
    for account in accounts:
        if not _is_guessable(application, account.password):
            continue
        try:
            groups = _merged(groups, _Group([account], _replaceable_uses(application, account, accounts)))
        except Untraceable as cause:
            kept.append(account)
            text = f"{account.name} of {account.service.name} is no secret, but no password is generated for it: {cause}"
            findings.note(f"{account.service.name}.kept-password:{account.name}", text)
    groups = [group for group in groups if not any(_would_change(group, account) for account in kept)]
    if not groups:
        return
    names = dict.fromkeys(f"{account.name} of {account.service.name}" for group in groups for account in group.accounts)
    text = f"generate {', '.join(names)}, in place of committed, empty or placeholder passwords, and store them encrypted"
    why_unlisted = application.first_launch.why_unlisted
    owners = (owner for group in groups for account in group.accounts for owner in _owners(application, account))
    may_have_data = bool(why_unlisted) and any(_has_own_volume(application, owner) for owner in owners)
    if may_have_data:
        text += (
            f". Choose yes only if {application.file.name} has never run on the server, since its data would keep the old "
            f"passwords. Docker's volumes can't be listed: {why_unlisted}"
        )
    if findings.propose(PASSWORDS, text, default=not may_have_data):
        for group in groups:
            _generate(application, group, findings.items[-1])


def replaced_names(findings: Findings) -> set[str]:
    """Return the variables whose passwords are replaced, so that no note calls them committed or empty."""
    return {name for finding in findings.items for name in finding.replaced}


def appears_as_value(text: str, value: str) -> bool:
    return bool(re.search(rf"""[=:-] ?["']?{re.escape(value)}(?![^\s"'}}@,\]])""", text))


def _has_encrypted_values(application: Application) -> bool:
    """Return True if some values can't be read. They may have a password too, and their file is never replaced."""
    own = env_files.own_version(VARIABLES_FILE, application.loaded.around.named_environment.name)
    if application.repository.has_file(joined(application.file.folder, own + ENCRYPTED_SUFFIX)):
        return True
    values = (value for service in application.services.values() for value in service.document.environment.values())
    return any(PLACEHOLDER.search(value) for value in values if value)


def _is_guessable(application: Application, password: str) -> bool:
    if not password or _PLACEHOLDER_TEXT.fullmatch(password):
        return True
    if any(password == (secret.committed or "").strip() for secret in secret_files(application)):
        return True
    option = re.compile(rf"""requirepass["', ]+{re.escape(password)}(?![^\s"',\]])""")
    return any(appears_as_value(text, password) or option.search(text) for text in application.examples.values())


def _replaceable_uses(application: Application, account: Account, accounts: Iterable[Account]) -> Uses:
    """Return the uses of a password that may change. Raises Untraceable."""
    for owner in _owners(application, account):
        if place := _earlier_data(application, owner):
            raise Untraceable(f"{place} may have data, which keeps its password")
    typed = env_files.own_values(application).get(account.name, "")
    if typed != account.password and not _is_guessable(application, typed):
        raise Untraceable("you have given another one, which the Compose file doesn't use")
    uses = find_uses(application, account)
    if readable := env_files.readable_names(application).intersection(variable.name for variable in uses.variables):
        raise Untraceable(f"{min(readable)} must stay readable in git")
    if account.family and uses.services <= {account.service.name} and not is_spare_root(account, accounts):
        raise Untraceable("no other service gets it, so a program may have it in its code")
    return uses


def _owners(application: Application, account: Account) -> list[Service]:
    """Return the services whose data may have a password. An admin's is stored in any of them."""
    return [account.service] if account.family else list(application.services.values())


def _has_own_volume(application: Application, service: Service) -> bool:
    """Return True if a service keeps data in a named volume, or in a folder that becomes one."""
    declared = application.loaded.document.volumes
    return any(mount.source in declared or application.source_of(mount) is not None for mount in sharing.data_mounts(service))


def _earlier_data(application: Application, service: Service) -> str:
    """Name a volume or folder of a service that may not start empty, or return ""."""
    assert application.first_launch is not None
    existing = application.first_launch.volumes
    stack = application.file.name
    for mount in sharing.data_mounts(service):
        source = application.source_of(mount)
        if source is not None:  # it becomes a volume of the stack, which starts with the committed files
            is_committed = application.repository.has_content(source) and sharing.has_database(application, service, mount)
            if is_committed or any(name.startswith(f"{stack}_") for name in existing):
                return mount.source
        elif mount_kind(mount) is MountKind.DATA_FOLDER:
            if service.is_store or sharing.has_database(application, service, mount):
                return mount.source
        elif volume := application.loaded.document.volumes.get(mount.source):
            name = volume.name or f"{stack}_{mount.source}"
            if volume.external or volume.driver_opts or volume.driver not in ("", "local") or name in existing:
                return f"the volume {mount.source}"
    return ""


def _merged(groups: list[_Group], new: _Group) -> list[_Group]:
    """Add a group, and let it absorb those that it shares a place with. Raises Untraceable if they disagree on its text."""
    apart = [group for group in groups if group.places.isdisjoint(new.places)]
    for group in groups:
        if group.places.isdisjoint(new.places):
            continue
        if group.accounts[0].password != new.accounts[0].password:
            raise Untraceable(f"one text has both it and {group.accounts[0].name}")
        new.accounts[:0] = group.accounts
        new.uses.variables |= group.uses.variables
        new.uses.keys |= group.uses.keys
        new.uses.names |= group.uses.names
        new.uses.services |= group.uses.services
    return [*apart, new]


def _would_change(group: _Group, kept: Account) -> bool:
    """Return True if a group's new password would also reach an account that must keep its own."""
    return kept.name in group.uses.names and kept.service.name in group.uses.services


def _generate(application: Application, group: _Group, finding: Finding) -> None:
    assert application.first_launch is not None
    first = group.accounts[0]
    password = _password_from(application.first_launch.seed, f"{first.service.name}.{first.name}")
    uses = group.uses
    variables = dict(uses.variables)
    stored = next((variable for variable, text in variables.items() if text == NEW and variable.path == VARIABLES_FILE), None)
    if uses.keys and stored is None:
        stored = Variable(VARIABLES_FILE, _free_name(application, first, finding))
        variables[stored] = NEW
        finding.added[stored.name] = uses.services
    for variable, text in variables.items():
        finding.variables[variable] = text.replace(NEW, password)
    for key, value in uses.keys.items():
        assert stored is not None
        reference = f"${{{stored.name}}}"
        filled = value.replace(NEW, reference) if isinstance(value, str) else [item.replace(NEW, reference) for item in value]
        finding.edits.append(Edit(("services", *key), filled, "with the generated password"))
    for secret in {account.secret for account in group.accounts if account.secret}:
        finding.edits += variable_edits(secret)
        finding.replaced.add(secret.variable)
    finding.replaced |= uses.names


def _free_name(application: Application, account: Account, finding: Finding) -> str:
    """Return a name for the stack's variable that changes the meaning of no other."""
    taken = env_files.referenced_names(application).union(application.loaded.environment.own, finding.added)
    return next(name for name in _names_for(account) if name not in taken)


def _names_for(account: Account) -> Iterator[str]:
    name = account.name
    prefix = re.sub(r"\W", "_", account.service.name.upper())
    while True:
        yield name
        name = f"{prefix}_{name}"


def _password_from(seed: bytes, subject: str) -> str:
    """Derive a password that needs no quoting anywhere. It has each kind of character that a server may insist on."""
    digest = hmac.digest(seed, subject.encode(), "sha256")
    return "Pw7" + base64.b32encode(digest).decode().lower()[:_LENGTH]
