"""Works out the builds of a commit's stack, and makes its services name them in place of images (design/builds).

Does no I/O of its own.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import partial

from msgspec import structs

from stackd.base.errors import Problem, SpecErrors, StackdError
from stackd.gitops.builds.env_file import check_place
from stackd.gitops.builds.input_hashes import InputHasher
from stackd.gitops.builds.secrets import encrypted_files, recipe_secrets
from stackd.gitops.git.mirror import FILES, MAX_BLOB_BYTES
from stackd.gitops.settings.file import SETTINGS_FILE
from stackd.gitops.snapshot import SourceTree
from stackd.gitops.trees.git_tree import GitTree
from stackd.spec.build_order import image_names, optional_bases, order_builds
from stackd.spec.builds.dockerfile import default_name
from stackd.spec.builds.recipe import (
    BuildBase,
    BuildRecipe,
    EnvFile,
    ServiceBuild,
    inputs_with_bases,
    unbuilt_name,
    unsupported_keys,
    unused_keys,
    with_built_image,
)
from stackd.spec.document import BuildDocument
from stackd.spec.load import LoadedDocument, LoadedStack, build_secrets_in, source_builds_in
from stackd.spec.syntax.shorthand import tagged_name

_OUTSIDE = re.compile(r"[a-z]+://|git@|/|~")
"""Matches the start of a URL, or of a path on a host."""

_OPT_OUT = f"or set `build: false` for this stack in {SETTINGS_FILE} and build the image elsewhere"


def with_recipes(stack: LoadedStack, tree: SourceTree, suffix: str, hasher: InputHasher) -> LoadedStack:
    """Return a stack whose built services, and those that name their images, have the `unbuilt_name` of their builds.

    `suffix` is that of its environment. Raises SpecErrors.
    """
    if not isinstance(tree, GitTree):
        message = f"cannot build {stack.spec.name}_{min(stack.builds)}: only a git source builds, and this is a directory"
        hint = f"add the repository with `stackd source add NAME --git URL`, {_OPT_OUT}"
        raise SpecErrors([_problem(stack, "build.source.directory", message, f"{min(stack.builds)}.build", hint)])
    if problems := list(_unsupported(stack, stack.builds)):
        raise SpecErrors(problems)
    recipes: dict[str, BuildRecipe] = {}
    inputs: dict[str, str] = {}
    warnings = list(stack.warnings)
    order = order_builds(stack, partial(_read_dockerfile, stack, tree), warnings.append, suffix)
    for build, named in order:
        recipe = _recipe(stack, build, tree)
        bases = tuple(BuildBase(name=name, service=base, inputs=inputs[base]) for name, base in named.items())
        inputs[build.service] = inputs_with_bases(hasher.hash(tree, recipe), bases)
        recipes[inputs[build.service]] = structs.replace(recipe, bases=bases)
    inputs |= _sharing_services(stack, inputs, suffix)
    services = []
    for service in stack.spec.services:
        if service.name in inputs:
            service = with_built_image(service, unbuilt_name(stack.spec.name, inputs[service.name]))
        services.append(service)
    return replace(
        stack,
        spec=structs.replace(stack.spec, services=tuple(services)),
        recipes=recipes,
        optional_bases=optional_bases(stack, order),
        warnings=tuple(warnings),
    )


def daemon_variable_problems(stack: LoadedStack, without_variables: LoadedDocument) -> Iterator[Problem]:
    """Yield an error for each build that differs from how it reads `without_variables` of the daemon."""
    builds = source_builds_in(without_variables)
    origins = build_secrets_in(without_variables)
    for service, build in stack.builds.items():
        has_own_secrets = all(origins.get(used.source) == stack.build_secrets.get(used.source) for used in build.secrets)
        if builds.get(service) != build or not has_own_secrets:
            message = f"cannot build {stack.spec.name}_{service}: its build uses a variable of the daemon's environment"
            hint = "write the value in the stack file, or commit it in .env"
            yield _problem(stack, "build.variable.daemon", message, f"{service}.build", hint)


def unused_key_warnings(stack: LoadedStack) -> Iterator[Problem]:
    """Yield a warning for each key of a `build` section that has no effect on a source's build."""
    for service, build in stack.builds.items():
        for key in unused_keys(build):
            message = f"the build of {stack.spec.name}_{service} doesn't use build.{key}"
            hint = "remove the key; the build uses its Docker's own cache, and the cluster names the image"
            position = stack.sources.position(f"services.{service}.build.{key}")
            yield Problem("build.key.unused", message, position, hint, severity="warning")


def _unsupported(stack: LoadedStack, builds: Mapping[str, BuildDocument]) -> Iterator[Problem]:
    for service, build in builds.items():
        reasons = dict.fromkeys(unsupported_keys(build), "is not supported")
        if "additional_contexts" in reasons:
            reasons["additional_contexts"] = "can only name other services, as service:NAME"
        if "secrets" in reasons:
            reasons["secrets"] = "can only list names, or a source and a target; `RUN --mount` sets uid, gid and mode"
        if build.network not in ("", "default", "none"):
            reasons["network"] = "can only be none or default"
        for key, path in (("context", build.context), ("dockerfile", build.dockerfile)):
            if _OUTSIDE.match(path):
                reasons[key] = "must be a relative path in the repository"
        for key, reason in reasons.items():
            message = f"cannot build {stack.spec.name}_{service}: build.{key} {reason}"
            yield _problem(stack, "build.key.unsupported", message, f"{service}.build.{key}", f"change that key, {_OPT_OUT}")


def locate_dockerfile(tree: GitTree, context: str, build: BuildDocument) -> str:
    """Return the path of a build's Dockerfile from the top of the repository. Raises StackdError."""
    return tree.locate(context, build.dockerfile or default_name(lambda name: posixpath.join(context, name) in tree.entries))


def _read_dockerfile(stack: LoadedStack, tree: GitTree, build: ServiceBuild) -> tuple[str, dict[str, str]]:
    if problems := list(_unsupported(stack, {build.service: build.section})):  # of an inactive service
        raise SpecErrors(problems)
    recipe = _recipe(stack, build, tree)
    entry = tree.entries[recipe.dockerfile]
    if entry.size > MAX_BLOB_BYTES:  # its build fails
        return "", {}
    (data,) = tree.contents([entry])
    return data.decode(errors="replace"), dict(recipe.args)


def _recipe(stack: LoadedStack, built: ServiceBuild, tree: GitTree) -> BuildRecipe:
    build = built.section
    env_file = EnvFile(path=build.env_file, text=build.env_text) if build.env_file else None
    try:
        context = tree.locate(tree.from_top(posixpath.dirname(stack.file)), build.context or ".")
        dockerfile = locate_dockerfile(tree, context, build)
        _check_exists(tree, context, dockerfile)
        secrets = recipe_secrets(stack, build, tree)
        if env_file is not None:
            check_place(tree, context, env_file)
    except StackdError as error:
        message = f"cannot build {stack.spec.name}_{built.service}: {error.message}"
        raise SpecErrors([_problem(stack, error.code, message, f"{built.service}.build", error.hint)]) from error
    return BuildRecipe(
        context=context,
        dockerfile=dockerfile,
        args=tuple(sorted((name, value or "") for name, value in build.args.items())),
        labels=tuple(sorted(build.labels.items())),
        extra_hosts=build.extra_hosts,
        network="none" if build.network == "none" else "",
        target=build.target,
        env_file=env_file,
        secrets=secrets,
        withheld_files=encrypted_files(stack, tree),
        platform=built.only_platform,
        pull=bool(build.pull),
        no_cache=bool(build.no_cache),
    )


def _check_exists(tree: GitTree, context: str, dockerfile: str) -> None:
    if not tree.below(context):
        message = f'the context "{context}" is no directory of the commit'
        raise StackdError("build.context.missing", message, hint="commit the directory; submodules are not supported")
    entry = tree.entries.get(dockerfile)
    if entry is None or entry.mode not in FILES:
        message = f'the Dockerfile "{dockerfile}" is not in the commit'
        raise StackdError("build.context.missing", message, hint="commit it, or correct build.dockerfile")


def _sharing_services(stack: LoadedStack, inputs: Mapping[str, str], suffix: str) -> dict[str, str]:
    """Return the build's inputs for each service without a `build` section that names the image of one."""
    builders: dict[str, list[str]] = {}
    for service in stack.spec.services:
        if service.name not in inputs:
            continue
        for name in image_names(stack.spec.name, service.name, service.task.container.image, suffix):
            builders.setdefault(name, []).append(service.name)
    sharing = {}
    for service in stack.spec.services:
        image = service.task.container.image
        if service.name in inputs or "@" in image or not (named := builders.get(tagged_name(image))):
            continue
        if len({inputs[name] for name in named}) > 1:
            message = f"{stack.spec.name}_{service.name} runs {image}, which {' and '.join(named)} build differently"
            hint = "give each build its own image name"
            raise SpecErrors([_problem(stack, "build.image.ambiguous", message, f"{service.name}.image", hint)])
        sharing[service.name] = inputs[named[0]]
    return sharing


def _problem(stack: LoadedStack, code: str, message: str, key: str, hint: str | None) -> Problem:
    return Problem(code, message, stack.sources.position(f"services.{key}"), hint)
