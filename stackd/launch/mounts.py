"""Proposes to remove the mounts that hide what a build makes, and keeps what the program writes there on volumes."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator
from fnmatch import fnmatchcase

from msgspec.structs import replace

from stackd.launch import variants, written_files
from stackd.launch.application import Application, Service, words
from stackd.launch.findings import NONE, Edit, Finding, Findings, bad_answer, service_edit
from stackd.launch.overlay import OVERLAY
from stackd.launch.repository import contains, joined, relative
from stackd.launch.written_files import SQLITE_FILE
from stackd.spec.document import MountDocument
from stackd.spec.overlays.omissions import mount_label
from stackd.spec.stack import MountType

_DEPENDENCIES = frozenset({".venv", "bundle", "node_modules", "site-packages", "vendor", "venv"})
_ASSETS = frozenset({".next", ".nuxt", "assets", "build", "dist", "html", "packs", "public", "static", "staticfiles"})
_INSTALLS = re.compile(r"\b(npm (ci|i|install)|yarn|pnpm|bun install|composer|bundle|pip3? install|poetry|uv sync)\b")
_BUILDS_ASSETS = re.compile(r"\b((npm|yarn|pnpm|bun|vite|next)( run)? (build|prod\w*)|collectstatic|assets:precompile)\b")
_SQLITE_FOLDER = "sqlite-data"


def settle_mounts(application: Application, findings: Findings) -> None:
    """Review each mount of each service. The volumes that hide a build come first, since several services may share one."""
    moved = {name: _settle_moved_code(application, service, findings) for name, service in application.services.items()}
    _settle_volumes(application, findings)
    for service in application.services.values():
        for mount in list(service.mounts):
            if (source := application.source_of(mount)) is not None:
                _settle_bind(application, service, mount, source, findings)
        _check_unmounted_databases(application, service, moved[service.name], findings)


def _settle_moved_code(application: Application, service: Service, findings: Findings) -> list[str]:
    """Review the mounts around the laptop's code, if production has its code elsewhere. Return their places there."""
    old = _former_place(application, service)
    if old is None or findings.is_answered(f"{service.name}.code:{old}"):
        return []
    places = []
    for mount in [mount for mount in service.mounts if contains(old, joined(mount.target))]:
        target = joined(mount.target)
        place = joined(service.image.workdir, relative(target, old))
        places.append(place)
        if _is_input_or_output_of_build(application, service, mount):
            _remove(application, service, mount, findings, place)
        elif not any(joined(other.value.target) == place for other in service.document.volumes):
            text = (
                f"In production, {service.name} runs in {service.image.workdir}, and wouldn't find {target}. "
                f"Add `{mount_label(replace(mount, target=place))}` to its volumes."
            )
            findings.obstruct(f"{service.name}.moved:{target}", text)
    return places


def _is_input_or_output_of_build(application: Application, service: Service, mount: MountDocument) -> bool:
    name = posixpath.basename(joined(mount.target))
    if name in _DEPENDENCIES or (name in _ASSETS and not mount.source):
        return True
    source = application.source_of(mount)
    if source is None:
        return False
    if service.is_proxy:
        return application.repository.has_file(source) or application.repository.has_content(source)
    return written_files.has_code(application, source)


def _former_place(application: Application, service: Service) -> str | None:
    """Return the folder of the laptop's code, if production's image has that code, and nothing uses the folder any more."""
    build = service.build
    if build is None or not (service.laptop_build or service.has_new_command):
        return None
    inputs = [joined(build.context, path) for path in build.image.inputs]
    if not any(written_files.is_code(path) or written_files.has_code(application, path) for path in inputs):
        return None
    places = [joined(mount.target) for mount in service.mounts if application.source_of(mount) == build.context]
    old = next(iter(places), (service.laptop_build or build).image.workdir)
    used = [service.document.working_dir or build.image.workdir, *(copy.destination for copy in build.image.copies)]
    if any(contains(old, path) for path in (*used, *service.command.split())):
        return None
    return None if _image_has(application, service, build.context, old) else old


def _hides_build(application: Application, service: Service, mount: MountDocument) -> bool:
    """Return True if a volume, which Docker fills only once, lies over files that each build makes anew."""
    if service.build is None or service.is_store:
        return False
    target = joined(mount.target)
    name = posixpath.basename(target)
    steps = "\n".join(service.image.steps)
    if name in _DEPENDENCIES:
        return bool(_INSTALLS.search(steps))
    start = application.start_script(service)
    if name in _ASSETS and _BUILDS_ASSETS.search(start):
        return False
    if re.search(rf"\b(cp|rsync) .*{re.escape(name)}", start):
        return False
    if name in _ASSETS and _BUILDS_ASSETS.search(steps):
        return True
    if name in written_files.DATA_FOLDERS or not (name in _ASSETS or contains(target, service.image.workdir)):
        return False  # an image may also bring a data folder's first content
    return _image_has(application, service, service.build.context, target)


def _settle_volumes(application: Application, findings: Findings) -> None:
    """Propose to remove each volume that hides a build, unless another service gets files from it."""
    uses = [(service, mount) for service in application.services.values() for mount in service.mounts]
    volumes = [(service, mount) for service, mount in uses if mount.type == MountType.VOLUME]
    hiding = [(service, mount) for service, mount in volumes if _hides_build(application, service, mount)]
    others = [use for use in volumes if use not in hiding]
    for service, mount in others:
        _note_stale_files(application, service, mount, findings)
    for service, mount in hiding:
        readers = ", ".join(other.name for other, theirs in others if mount.source and theirs.source == mount.source)
        if not readers:
            _remove(application, service, mount, findings)
            continue
        text = (
            f"The volume {mount.source} is filled only once, so it would hide what later builds of {service.name} put in "
            f"{mount.target}. It can't just be removed, because {readers} gets those files from it. Build them in "
            f"the Dockerfile of {readers} too and remove it, or let {service.name} refill it at each start."
        )
        findings.obstruct(f"{service.name}.stale:{mount.target}", text)


def _note_stale_files(application: Application, service: Service, mount: MountDocument, findings: Findings) -> None:
    """Point out a volume over committed assets. It stays, because the program may write there too."""
    target = joined(mount.target)
    name = posixpath.basename(target)
    folder = _folder_behind(application, service, mount)
    if name not in _ASSETS or not folder or not application.repository.has_content(folder):
        return
    start = application.start_script(service)
    if _image_has(application, service, folder, target) and name not in start and not _BUILDS_ASSETS.search(start):
        remedy = f"to change that, let {service.name} copy them there at each start, or remove the volume"
        text = f"later commits to {folder} won't reach the volume at {target}, which is filled only once; {remedy}"
        findings.note(f"{service.name}.frozen:{target}", text)


def _settle_bind(application: Application, service: Service, mount: MountDocument, source: str, findings: Findings) -> None:
    repository = application.repository
    name = service.name
    target = joined(mount.target)
    if SQLITE_FILE.fullmatch(source) and not mount.read_only:
        text = f"{name} mounts the single file {source}, which can't be written from git. Put it in a folder, and mount that."
        findings.obstruct(f"{name}.sqlite:{target}", text)
        return
    if not repository.has_content(source):
        if _hides_build(application, service, mount) and posixpath.basename(target) in _DEPENDENCIES:
            _remove(application, service, mount, findings)
        elif any(contains(source, path) for path in repository.untracked) and not application.is_deployed:
            findings.note(f"{name}.empty:{target}", f"git doesn't have {source}, so the server won't have your files in it")
        return
    has_code = written_files.has_code(application, source)
    if posixpath.basename(source) in written_files.DATA_FOLDERS and not has_code:
        return
    if _image_has(application, service, source, target):
        _remove(application, service, mount, findings)
    elif mount.read_only:
        return
    elif service.build and contains(source, service.build.context) and not (service.is_store or service.is_proxy):
        text = (
            f"{name} gets its code only from the mount {mount_label(mount)}, which would stay at the first commit. "
            f"Add `COPY . {target}` to {service.build.dockerfile}."
        )
        if words(relative(service.build.dockerfile, service.build.context)) & variants.DEVELOPMENT:
            text = f"{name} has an image for development, without its code. Write a Dockerfile for production beside it."
        findings.obstruct(f"{name}.code:{target}", text)
    else:
        _follow_git(application, service, mount, source, findings)


def _image_has(application: Application, service: Service, source: str, target: str) -> bool:
    """Return True if a service's image has the repository's folder `source`, or what is built from it, at `target`."""
    build = service.build
    if build is None:
        return False
    for copy in build.image.copies:
        if copy.stage:
            is_dependency = posixpath.basename(copy.source) in _DEPENDENCIES
            if contains(source, build.context) and contains(target, copy.destination) and not is_dependency:
                return True
            continue
        copied = joined(build.context, copy.source)
        if contains(copied, source) and joined(copy.destination, relative(source, copied)) == target:
            return source == build.context or not build.ignores(application.repository, source)
        if contains(source, copied) and contains(target, copy.destination):
            paths = filter(written_files.is_code, application.repository.files_in(source))
            if any(contains(copied, path) or fnmatchcase(path, copied) for path in paths):
                return True
    return False


def _remove(application: Application, service: Service, mount: MountDocument, findings: Findings, place: str = "") -> None:
    """Propose to run without a mount. `place` is where production's image has its files, if not at its target."""
    name = service.name
    label = mount_label(mount)
    key = f"{name}.unmount:{joined(mount.target)}"
    if application.is_deployed:
        remedy = f'copy what {name} wrote there to another volume, and add `x-stackd: {{omit: {{volumes: ["{label}"]}}}}`'
        findings.note(key, f"the mount {label} hides each new build of {name}, but stays because it may hold data; {remedy}")
        return
    reason = "is only for development" if place else "would hide each new build"
    edit = service_edit(name, "x-stackd.omit.volumes", [label], f"it {reason}")
    if not findings.propose(key, f"run {name} without the mount {label}, which {reason}", edit):
        return
    service.mounts.remove(mount)
    for other in application.services.values():
        if name in (entry.partition(":")[0] for entry in other.document.volumes_from):
            text = f"{other.name} gets {label} through volumes_from, and would lose it. Give it its own mounts instead."
            findings.obstruct(f"{other.name}.inherits:{joined(mount.target)}", text)
    is_only_built = posixpath.basename(joined(mount.target)) in _DEPENDENCIES and not mount.source
    if mount.read_only or is_only_built or (place and service.is_proxy):
        return
    moved = replace(mount, target=place or mount.target)
    question, paths = _ask_what_is_written(application, service, mount, findings, place)
    for path in paths:
        question.edits += _keep(application, service, moved, path, findings)


def _follow_git(application: Application, service: Service, mount: MountDocument, source: str, findings: Findings) -> None:
    """Propose `:ro` for a folder of committed files, which would otherwise become a volume that no commit reaches."""
    name = service.name
    target = joined(mount.target)
    frozen = f"later commits to {source or 'the code'} won't reach {name}, since the writable mount becomes a volume"
    if application.is_deployed:
        findings.note(f"{name}.frozen:{target}", f"{frozen}; add :ro if nothing writes there")
        return
    is_configuration = (service.is_store or service.is_proxy) and not re.search("data|/var/lib", target)
    is_data = not written_files.has_code(application, source)
    if not is_configuration and _ask_what_is_written(application, service, mount, findings)[1]:
        if is_data:
            findings.note(f"{name}.frozen:{target}", f"{frozen}, which starts with the committed files")
            return
        remedy = "Copy the committed files into an image with a Dockerfile, and mount only the folders that it writes."
        findings.obstruct(f"{name}.frozen:{target}", f"The {frozen}. {remedy}")
        return
    edit = service_edit(name, "volumes", [f"{mount_label(mount)}:ro"], "read-only, so that it follows git")
    text = f"mount {mount.source} read-only in {name}, so that it follows git"
    is_code = not (is_data or is_configuration)
    if is_code:
        text += f". If {name} writes there, even a log, {_copy_advice(service, source, target)}"
    if findings.propose(f"{name}.read-only:{target}", text, edit):
        service.mounts[service.mounts.index(mount)] = replace(mount, read_only=True)
    findings.items[-1].is_risky = is_code


def read_only_code(application: Application) -> Iterator[str]:
    """Yield a hint for each mount of code that the overlay has made read-only, since a program may crash for that."""
    for service in application.services.values():
        for mount in service.document.volumes:
            source = application.source_of(mount.value)
            if source is None or service.is_proxy or not mount.node.source.file.endswith(OVERLAY):
                continue
            if mount.value.read_only and written_files.has_code(application, source):
                label = mount_label(mount.value)
                copy = _copy_advice(service, source, mount.value.target)
                omit = f'give it `x-stackd: {{omit: {{volumes: ["{label}"]}}}}` in {OVERLAY}'
                yield f"{label} is read-only: if {service.name} writes there, {copy}, and {omit}"


def _copy_advice(service: Service, source: str, target: str) -> str:
    build = service.build
    if build is None or not contains(build.context, source):
        return f"`COPY` {source or 'the code'} into an image with a Dockerfile instead"
    return f"add `COPY {relative(source, build.context)} {target}` to {build.dockerfile} instead"


def _ask_what_is_written(
    application: Application, service: Service, mount: MountDocument, findings: Findings, place: str = ""
) -> tuple[Finding, list[str]]:
    """Return the question and the paths in its answer. That may be the whole of a mount that stays and has no code."""
    target = place or joined(mount.target)
    source = _folder_behind(application, service, replace(mount, target=target))
    may_stay = source is not None and mount in service.mounts and not written_files.has_code(application, source)
    likely = [] if source is None else written_files.likely_written(application, service, source, target)
    if may_stay and source is not None and (likely or written_files.has_ignored_files(application, source)):
        likely = [target]
    label = mount_label(mount)
    text = f"{service.name} mounts {label}. What does it write there that must be kept? Paths, or {NONE}"
    users = [other.name for other in application.services.values() if label in _labels_of(other)]
    if mount.source and len(users) > 1:
        text = f"{', '.join(users)} mount {label}. What do they write there that must be kept? Paths, or {NONE}"
    subject = (mount.source or service.name, target, may_stay)
    question = findings.ask_once(subject, f"{service.name}.keep:{joined(mount.target)}", text, ",".join(likely) or NONE)
    question.advice = f"before you change {label}, give each folder that {service.name} writes there a volume"
    if likely:
        question.advice += f", such as for {', '.join(likely)}"
    if question.answer is None or question.answer == NONE:
        return question, []
    paths = sorted({joined(target, path.strip()) for path in question.answer.split(",")})
    if may_stay and (target in paths or joined(question.answer) == source):
        return question, [target]
    if any(path == target or not contains(target, path) or ":" in path or " /" in path for path in paths):
        raise bad_answer(question, f"give paths below {target}, separated by commas, or {NONE}")
    return question, paths


def _labels_of(service: Service) -> list[str]:
    return [mount_label(mount.value) for mount in service.document.volumes]


def _folder_behind(application: Application, service: Service, mount: MountDocument) -> str | None:
    """Return the folder of the repository whose files a mount has, directly or from the image."""
    source = application.source_of(mount)
    if source is not None or service.build is None:
        return source
    target = joined(mount.target)
    if contains(service.image.workdir, target) and service.image.workdir != "/":
        return joined(service.build.context, relative(target, service.image.workdir))
    if _image_has(application, service, service.build.context, target):
        return service.build.context
    return None


def _check_unmounted_databases(application: Application, service: Service, moved: list[str], findings: Findings) -> None:
    """Warn of a SQLite file that no mount has ever covered. Compose kept it until the container was replaced."""
    if service.build is None or service.is_proxy or service.is_store:
        return
    targets = [*moved, *service.image.volumes, *(joined(mount.value.target) for mount in service.document.volumes)]
    files = written_files.sqlite_files(application, service, service.build.context, service.image.workdir)
    if written_files.has_database_server(application):  # a file in the checkout is then a leftover
        files = written_files.configured_sqlite_files(application, service.build.context, service.image.workdir)
    if files and not any(contains(target, path) for target in targets for path in files):
        text = f"If {service.name} writes {files[0]}, each release would discard it. Move it into a folder with a volume."
        findings.obstruct(f"{service.name}.sqlite:{files[0]}", text)


def _keep(application: Application, service: Service, mount: MountDocument, path: str, findings: Findings) -> list[Edit]:
    """Return the edits that put `path`, which was below a removed mount, on a volume."""
    repository = application.repository
    name = service.name
    source = _folder_behind(application, service, mount)
    top = mount.source if source is None else source
    edits = []

    def in_repository(inner: str) -> str:
        return joined(top, relative(inner, mount.target))

    folder = path
    if posixpath.splitext(path)[1] and not repository.files_in(in_repository(path)):
        folder = posixpath.dirname(path)
        if folder == joined(mount.target) or written_files.has_code(application, in_repository(folder)):
            folder = joined(folder, _SQLITE_FOLDER)
            edits = _move_database(service, path)
            if not edits:
                text = (
                    f"{name} writes {path} beside its code, where a volume would hide each new build. Let the program use "
                    f"{joined(mount.target, 'data', posixpath.basename(path))}, and give that path as the answer."
                )
                findings.obstruct(f"{name}.file:{path}", text)
                return []
        service.databases.append(folder)
    elif written_files.has_code(application, in_repository(folder)) or _hides_build(
        application, service, replace(mount, target=folder)
    ):
        text = f"A volume at {folder} would hide what later builds put there. Keep only what {name} writes while it runs."
        findings.obstruct(f"{name}.code:{folder}", text)
    if any(joined(other.target) == folder for other in service.mounts):
        return edits
    check_owner(application, service, folder, in_repository(folder), findings)
    return edits + _add_volume(application, service, folder, in_repository(folder), findings)


def _move_database(service: Service, path: str) -> list[Edit]:
    """Point the variables that name a SQLite file at a folder of its own."""
    file = posixpath.basename(path)
    edits = []
    for variable, value in (service.image.variables | service.document.environment).items():
        if value and value.endswith(file) and posixpath.basename(written_files.sqlite_path(value) or "") == file:
            moved = f"{value.removesuffix(file)}{_SQLITE_FOLDER}/{file}"
            edits.append(Edit(("services", service.name, "environment", variable), moved, "on a volume, apart from the code"))
    return edits


def check_owner(application: Application, service: Service, folder: str, source: str, findings: Findings) -> None:
    """Require that the image has a kept folder unless the program is root, because a volume takes its owner from there."""
    assert service.build is not None
    user = service.document.user or service.image.user
    if user.partition(":")[0] in ("", "0", "root"):
        return
    is_copied = application.repository.files_in(source) and not service.build.ignores(application.repository, source)
    if is_copied and "chown" in application.repository.text(service.build.dockerfile):
        return
    if not any(posixpath.basename(folder) in step for step in service.image.steps):
        step = f"RUN mkdir -p {folder} && chown {user} {folder}"
        text = f"{service.name} couldn't write to a new volume. Add `{step}` to {service.build.dockerfile}, before any USER."
        findings.obstruct(f"{service.name}.owner:{folder}", text)


def _add_volume(application: Application, service: Service, folder: str, source: str, findings: Findings) -> list[Edit]:
    """Mount a volume that every service shares which had the repository's folder `source`."""
    comment = "what the program writes there is kept"
    volume = "kept-" + re.sub(r"[^\w.-]", "-", source, flags=re.ASCII)
    edits = [Edit(("volumes", volume), {}, f"takes the place of {source}")]
    users = [(service, MountDocument(type=MountType.VOLUME, target=folder))]
    for other in application.services.values():
        for mount in list(other.mounts):
            shown = application.source_of(mount)
            if shown == source:
                other.mounts.remove(mount)
                users.append((other, mount))
            elif shown is not None and other.is_proxy and contains(shown, source):
                if not application.repository.files_in(source):
                    text = (
                        f"{other.name} needs the folder {source} in git, to mount its volume there. Commit {source}/.gitkeep."
                    )
                    findings.obstruct(f"{other.name}.folder:{source}", text)
                users.append((other, replace(mount, target=joined(mount.target, relative(source, shown)), read_only=True)))
    for user, mount in users:
        user.mounts.append(replace(mount, type=MountType.VOLUME, source=volume))
        mode = ":ro" if mount.read_only else ""
        edits.append(service_edit(user.name, "volumes", [f"{volume}:{mount.target}{mode}"], comment))
    return edits
