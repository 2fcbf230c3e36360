"""Prepares the commit that a launch makes, in memory."""

from __future__ import annotations

import difflib
from collections.abc import Collection, Container, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

import click

from stackd.base.control_characters import escape_line
from stackd.base.errors import Refused, SpecErrors, StackdError
from stackd.cli.checkout import dotenv_variables, path_in_repository
from stackd.cli.commands.launch.first_launch import describe_first_launch
from stackd.cli.commands.launch.new_points import outgrown_baseline, settle_new_points
from stackd.cli.commands.launch.session import Session
from stackd.cli.commands.launch.values import collect_new_values, collect_values, edit_again, encrypt_variables
from stackd.cli.core.width import wrap
from stackd.gitops.git.remote import repository_name
from stackd.gitops.layout.discovery import StackFile, is_conventional, project_name
from stackd.gitops.settings.file import SETTINGS_FILE
from stackd.launch import env_files, files, production
from stackd.launch.analysis import analyze
from stackd.launch.application import Application, load_application
from stackd.launch.findings import NONE, Finding, Findings
from stackd.launch.first_compose import COMPOSE_FILE, HEADER, OUTLINE, compose_text, lone_dockerfiles, review_dockerfile
from stackd.launch.later_commits import Baseline
from stackd.launch.passwords import PASSWORDS, offer_passwords
from stackd.launch.readable_values import BUILD_SECRETS, copied_values, readable_in, review_readable
from stackd.launch.repository import Repository, joined
from stackd.launch.variables import review_values
from stackd.launch.yaml_edits import with_lines
from stackd.security import age
from stackd.security.sops.file import EncryptedFile
from stackd.spec.env.dotenv import VARIABLES_FILE
from stackd.spec.env.encrypted import is_encrypted
from stackd.spec.env.encrypted_variables import ENCRYPTED_SUFFIX
from stackd.spec.syntax.shorthand import stack_name
from stackd.spec.yaml.decoding import text_of

_GIT_IGNORE = ".gitignore"


@dataclass(slots=True)
class Draft:
    """The files that a launch puts on top of the last commit, `base`. `file` is the stack with its overlay.

    `secrets` has the plain text of the files that are yet to be encrypted, and `readable` the names that stay plain in each.
    `sealed` has these files as they will be committed, but for a key that is thrown away.
    """

    base: Repository
    file: StackFile
    files: dict[str, bytes] = field(default_factory=dict)
    secrets: dict[str, bytes] = field(default_factory=dict, repr=False)
    readable: dict[str, list[str]] = field(default_factory=dict)
    sealed: dict[str, bytes] = field(default_factory=dict, repr=False)
    generated: dict[str, list[str]] = field(default_factory=dict)
    """The variables that have got a generated password, by encrypted file."""
    is_new: bool = False
    """The decisions were made in this run."""
    is_finished: bool = False
    """An earlier run has pushed them, and the stack is healthy."""

    @property
    def repository(self) -> Repository:
        return self.base.with_files(self.files)

    def diff(self, omitted: Container[str] = ()) -> Iterator[str]:
        """Yield the lines that show the commit, with all that an encrypted file leaves readable."""
        for path, data in (self.files | self.sealed).items():
            if path in omitted:
                continue
            if is_encrypted(data):
                yield from _encrypted_diff(path, data)
                continue
            after = text_of(data, "replace").splitlines()
            yield from difflib.unified_diff(self.base.text(path).splitlines(), after, path, path, n=1, lineterm="")


def _encrypted_diff(path: str, data: bytes) -> Iterator[str]:
    file = EncryptedFile(data, path)
    yield f"+++ {path}"
    yield from (escape_line(f"+#{comment}") for comment in file.readable_comments())
    yield from (escape_line(f"+{name}={text}") for name, text in file.readable_values())
    if count := list(file.entries().values()).count(None):
        yield f"+(encrypted values: {count})"


def prepare_draft(session: Session, base: Repository) -> Draft:
    """Make the decisions, unless the checkout has those of an earlier run. Raises StackdError."""
    checkout = session.checkout
    begun = _missing_compose_file(session, base) | _uncommitted(session, base, [SETTINGS_FILE])
    chosen = _choose_stack(session, base.with_files(begun))
    overlay = files.overlay_path(chosen)
    is_listed = overlay in chosen.paths
    own = replace(chosen, overrides=tuple(path for path in chosen.overrides if path != overlay))
    draft = Draft(base, chosen if is_listed else replace(own, overrides=(*own.overrides, overlay)))
    baseline = outgrown_baseline(session, base, draft.file) if is_listed else None
    if is_listed and baseline is None and _is_finished(session, own):
        click.echo(f"{own.name} is already launched. To change a decision, edit {overlay}, commit and push.")
        return replace(draft, is_finished=True)
    application = load_application(base.with_files(begun), own, session.environment)
    click.echo(f"Found {' + '.join(own.paths)} with {', '.join(application.services)}. The stack's name is {own.name}.")
    encrypted = [_encrypted_path(session, own, path) for path in (VARIABLES_FILE, *env_files.env_files_of(application))]
    ignore_files = [build.ignore_file(base) for build in application.builds]
    marked = [path for path in (_GIT_IGNORE, *ignore_files) if _has_new_rules(session, base, path)]
    _check_committed(session, application, {_GIT_IGNORE, *ignore_files}.difference(marked), begun)
    copies = [joined(own.folder, path) for path in application.loaded.side_files if path.endswith(ENCRYPTED_SUFFIX)]
    draft.files = begun | _uncommitted(session, base, [overlay, *encrypted, *copies, *marked])
    _settle_files(session, draft.files, replace(application, repository=base), f"{BUILD_SECRETS}, and make that file again")
    if checkout.read(overlay) is None:
        _decide(session, draft, replace(application, repository=draft.repository))
    elif baseline is not None and overlay not in draft.files:
        click.echo(f"Keeping the decisions in {overlay}, and settling only what is new.")
        _decide_new(session, draft, baseline)
    else:
        click.echo(f"Keeping the decisions in {overlay}, and the encrypted values. Options don't change them.")
    if not is_listed:
        encrypted = [path for path in (*encrypted, *copies) if path in draft.secrets or draft.repository.has_file(path)]
        _add_ignore_rules(session, draft, replace(application, repository=draft.repository), [overlay, *encrypted])
        existing = draft.repository.text(SETTINGS_FILE)
        is_alone = not existing or len(production.configured_stacks(base.with_files(begun), own.name)) == 1
        exclude = files.exclusions(base, own) if is_alone else []
        text = files.settings_text(existing, own, session.environment, is_deployed=session.is_deployed, exclude=exclude)
        draft.files.pop(SETTINGS_FILE, None)  # it is written last, because it marks the other files as complete
        draft.files[SETTINGS_FILE] = text.encode()
    return draft


def early_outline(session: Session, base: Repository) -> Application | None:
    """Return the application as the commit shows it before any question, or None if `prepare_draft` has an error for it."""
    if lone_dockerfiles(base):
        base = base.with_files({COMPOSE_FILE: OUTLINE.encode()})
    base = base.with_files(_uncommitted(session, base, [SETTINGS_FILE]))
    try:
        file = _choose_stack(session, base)
        committed = tuple(filter(base.has_file, file.overrides))
        return load_application(base, replace(file, overrides=committed), session.environment)
    except StackdError:
        return None


def _is_finished(session: Session, file: StackFile) -> bool:
    checkout = session.checkout
    overlay = files.overlay_path(file)
    is_healthy = any(stack.name == file.name and stack.health == "healthy" for stack in session.target.facts.stacks)
    is_pushed = checkout.remote_has(overlay) and not checkout.unpushed_launches()
    return is_healthy and session.is_deployed and is_pushed and bool(checkout.read(overlay))


def review_unpushed(session: Session, draft: Draft) -> None:
    """Raise Refused if the push would publish a value that an earlier run has committed, and that may be secret."""
    application = load_application(draft.repository.with_files(draft.sealed), draft.file, session.environment)
    plain = draft.base.tree.without_files([path for path in draft.base.files_in("") if path.endswith(ENCRYPTED_SUFFIX)])
    for commit in session.checkout.unpushed_launches():
        written = session.checkout.written_by(commit, ENCRYPTED_SUFFIX)
        remedy = f"take the commit {commit} out of {session.checkout.local_branch}, remove that file, and {BUILD_SECRETS}"
        _settle_files(session, written, replace(application, repository=Repository(plain)), remedy)


def _settle_files(session: Session, written: Mapping[str, bytes], public: Application, remedy: str) -> None:
    """Raise Refused if an encrypted file of an earlier run, or of the user, shows a value that isn't public or accepted."""
    shown = [item for path, data in written.items() if path.endswith(ENCRYPTED_SUFFIX) for item in readable_in(path, data)]
    session.interview.settle(partial(review_readable, shown, public, remedy))


def _missing_compose_file(session: Session, base: Repository) -> dict[str, bytes]:
    """Return the Compose file to commit, by its path, or nothing if the commit has one. Raises StackdError."""
    if session.options.files or session.is_deployed or not lone_dockerfiles(base):
        return {}
    begun = session.checkout.read(COMPOSE_FILE) or b""
    if begun.startswith(HEADER.encode()):
        return {COMPOSE_FILE: begun}
    if own := sorted(path.name for path in session.checkout.top.glob("*.y*ml") if is_conventional(path.name)):
        message = f"cannot launch: the server gets only what is committed, and {own[0]} isn't"
        raise Refused("cli.files.none", message, hint="commit it, or move it away to have a new one proposed")
    click.echo(f"There is a Dockerfile and no Compose file, so the commit will add a small {COMPOSE_FILE}.")
    findings = session.interview.settle(partial(review_dockerfile, base))
    if session.interview.answers.get("web.port") == NONE:
        session.interview.answers.setdefault("web.host", NONE)
    return {COMPOSE_FILE: compose_text(findings).encode()}


def _choose_stack(session: Session, repository: Repository) -> StackFile:
    options = session.options
    top = session.checkout.top
    name = project_name(repository_name(session.source.location if session.source else session.checkout.url) or top.name)
    given = tuple(path_in_repository(top, file, set(repository.tree.paths())) for file in options.files)
    folder = Path.cwd().relative_to(top).as_posix()
    if not session.is_deployed and not repository.has_file(SETTINGS_FILE):
        file = production.propose_stack(repository, name, partial(dotenv_variables, top), given, folder)
        return replace(file, name=stack_name(options.name or file.name), is_renamed=True)
    stacks = production.configured_stacks(repository, name)
    if not (options.name or given):
        stacks = production.nearest_stacks(stacks, folder) or stacks
    file = production.only_stack(stacks, options.name)
    if not session.is_deployed and len(given) < 2:
        file = production.without_laptop_override(repository, file)
    if given and given != file.paths[: len(given)]:
        message = f"cannot use other files: {file.name} is already made of {', '.join(file.paths)}"
        raise Refused("launch.conflict", message, hint=f"omit -f, or change {SETTINGS_FILE}")
    if session.source and session.is_deployed and file.name not in session.source.stacks:
        message = f"cannot launch {file.name}: the cluster runs this repository as {', '.join(session.source.stacks)}"
        raise Refused(
            "launch.conflict", message, hint=f"give the stack that name in {SETTINGS_FILE}, so that it keeps its data"
        )
    return replace(file, is_renamed=True)


def _check_committed(session: Session, application: Application, ignore_files: set[str], begun: Collection[str]) -> None:
    needed = {*ignore_files, *application.file.paths, *(build.dockerfile for build in application.builds)}
    if changed := ", ".join(sorted(needed.difference(begun).intersection(session.checkout.changed()))):
        message = f"cannot launch: the server gets only what is committed, and {changed} has changes"
        raise Refused("launch.git", message, hint="commit them, and run `stackd launch` again")


def _decide(session: Session, draft: Draft, outline: Application) -> None:
    """Get the variables and the answers, and add the overlay and the secrets to the draft."""
    if session.is_deployed and (session.options.env_files or session.options.profiles):
        message = f"cannot replace the variables of {outline.file.name}: it is deployed, so its values stay"
        raise Refused("launch.conflict", message, hint="omit --env-file and --profile, and use `stackd secret edit`")
    values = {} if session.is_deployed else collect_values(session, outline)
    first = describe_first_launch(session)
    application = production.for_first_launch(draft.repository, outline.file, session.environment, values, first)
    while any(values.values()) and _wants_to_correct(session, application):
        values = edit_again(session, outline, values)
        application = production.for_first_launch(draft.repository, outline.file, session.environment, values, first)
    application.is_deployed = session.is_deployed
    if errors := application.loaded.problems.errors():
        raise SpecErrors(errors)
    findings = session.interview.settle(partial(analyze, application))
    draft.files[files.overlay_path(outline.file)] = files.overlay_text(findings, values).encode()
    draft.is_new = True
    draft.generated = _generated_names(session, outline.file, findings)
    _add_secrets(session, draft, outline, findings, values)


def _generated_names(session: Session, file: StackFile, findings: Sequence[Finding]) -> dict[str, list[str]]:
    names: dict[str, list[str]] = {}
    for finding in findings:
        if finding.key == PASSWORDS:
            for path, name in finding.variables:
                names.setdefault(_encrypted_path(session, file, path), []).append(name)
    return names


def _decide_new(session: Session, draft: Draft, baseline: Baseline) -> None:
    """Do the same for what has been added since the last launch. No encrypted file is replaced."""
    outline = load_application(draft.repository, draft.file, session.environment, {})
    paths = baseline.new_env_files(outline)
    kept = [path for path in paths if draft.repository.has_file(_encrypted_path(session, draft.file, path))]
    values = dict.fromkeys(kept) | collect_new_values(session, outline, [path for path in paths if path not in kept])
    application = production.with_values(draft.repository, draft.file, session.environment, values)
    if errors := application.loaded.problems.errors():
        raise SpecErrors(errors)
    findings = settle_new_points(session, application, baseline)
    overlay = files.overlay_path(draft.file)
    text = files.overlay_text(findings, values, draft.base.text(overlay))
    if text != draft.base.text(overlay):
        draft.files[overlay] = text.encode()
    _add_secrets(session, draft, outline, findings, values)
    if draft.secrets:
        _add_ignore_rules(session, draft, outline, list(draft.secrets))


def _add_secrets(
    session: Session, draft: Draft, outline: Application, findings: Sequence[Finding], values: Mapping[str, bytes | None]
) -> None:
    """Add the env files to the draft. Raises Refused if these or the overlay would show a value that may be secret."""
    readable = env_files.readable_names(production.with_values(draft.repository, draft.file, session.environment, values))
    readable.update(name for finding in findings for name in finding.readable)
    discarded_key = age.recipient_of(age.new_identity())
    typed = {_encrypted_path(session, outline.file, path): data.decode() for path, data in values.items() if data is not None}
    texts = dict(typed)
    for finding in findings:
        for (path, name), value in finding.variables.items():
            encrypted = _encrypted_path(session, outline.file, path)
            texts[encrypted] = env_files.with_value(texts.get(encrypted, ""), name, value)
    for encrypted, text in texts.items():
        data = draft.secrets[encrypted] = text.encode()
        is_interpolated = encrypted == _encrypted_path(session, outline.file, VARIABLES_FILE)
        needed = env_files.with_used_names(readable, text)
        draft.readable[encrypted] = sorted(needed & env_files.values_in(data).keys()) if is_interpolated else []
        draft.sealed[encrypted] = encrypt_variables(
            session.invocation, encrypted, data, draft.readable[encrypted], [discarded_key]
        )
    shown = [item for path, data in draft.sealed.items() for item in readable_in(path, data)]
    shown += copied_values(files.overlay_path(outline.file), findings, typed.values())
    remedy = f"{BUILD_SECRETS}, and otherwise use it only in `environment` or `command`"
    session.interview.settle(partial(review_readable, shown, replace(outline, repository=draft.base), remedy))


def _wants_to_correct(session: Session, application: Application) -> bool:
    """Show a person what is wrong with the values, while these can still be edited."""
    if not session.interview.is_attended:
        return False
    findings = Findings({})
    offer_passwords(application, findings)  # what will be generated needs no editing
    offered = len(findings.items)
    review_values(application, findings)
    errors = [f"error: {name} is not set" for name in sorted(env_files.unset_names(application))]
    errors += [f"error: {error.position}: {error.message}" for error in application.loaded.problems.errors()]
    lines = errors + [f"note: {finding.text}" for finding in findings.items[offered:]]
    if not lines:
        return False
    click.echo(wrap("\n".join(lines)))
    return click.confirm("Edit the variables again?", default=bool(errors))


def _add_ignore_rules(session: Session, draft: Draft, application: Application, paths: list[str]) -> None:
    additions = {path: [files.DOCKER_COMMENT, *lines] for path, lines in files.docker_ignore_lines(application, paths).items()}
    if ignored := session.checkout.ignored(dict.fromkeys((SETTINGS_FILE, *paths))):
        additions[_GIT_IGNORE] = [files.GIT_COMMENT, *(f"!/{path}" for path in ignored)]
    for path, lines in additions.items():
        text = (session.checkout.read(path) or b"").decode(errors="surrogateescape")
        draft.files[path] = with_lines(text, lines).encode(errors="surrogateescape")


def _has_new_rules(session: Session, base: Repository, path: str) -> bool:
    """Return True if an interrupted run has added its rules to an ignore file."""
    local = session.checkout.read(path) or b""
    return any(mark.encode() in local and mark not in base.text(path) for mark in (files.GIT_COMMENT, files.DOCKER_COMMENT))


def _uncommitted(session: Session, base: Repository, paths: list[str]) -> dict[str, bytes]:
    changed = session.checkout.changed()
    local = {path: session.checkout.read(path) for path in paths if path in changed or not base.has_file(path)}
    return {path: data for path, data in local.items() if data is not None}


def _encrypted_path(session: Session, file: StackFile, env_file: str) -> str:
    return joined(file.folder, env_files.own_version(env_file, session.environment) + ENCRYPTED_SUFFIX)
