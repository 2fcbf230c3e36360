"""Tests of GitSource with real git: local repositories fetched over the file protocol into a bare mirror."""

from __future__ import annotations

import asyncio
import itertools
import os
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from stackd.base.errors import StackdError
from stackd.base.time import MILLISECOND, Duration
from stackd.engine.state.sources.reasons import sync_error
from stackd.gitops.git.mirror import GitMirror
from stackd.gitops.git.remote import Remote, validate_remote
from stackd.gitops.snapshot import SourceSnapshot
from stackd.gitops.sources.git_source import GitLocation, GitSource
from tests.support.builders.sources import Repository, a_stack_file, until
from tests.support.builders.synced_cluster import polling_cluster

pytestmark = pytest.mark.needs("git")

WITH_CONFIG = a_stack_file(extra="    configs: [motd]\nconfigs:\n  motd:\n    file: ../common/motd.txt\n")


@pytest.fixture
def repository(tmp_path: Path) -> Repository:
    return Repository(tmp_path / "infra")


def a_source(repository: Repository, **location: object) -> GitSource:
    where = GitLocation(url=str(repository.path), allow_local=True, **location)  # type: ignore[arg-type]
    return GitSource(where, home=repository.path.parent / "mirrors" / "infra", environment={})


def poll_after_steps(source: GitSource, *steps: Callable[[], object]) -> list[SourceSnapshot]:
    """Return an initial snapshot of the source, and another one after each step."""

    async def main() -> list[SourceSnapshot]:
        found = [await source.snapshot()]
        for step in steps:
            await asyncio.to_thread(step)
            found.append(await source.snapshot())
        return found

    return asyncio.run(main())


def poll(source: GitSource) -> SourceSnapshot:
    return poll_after_steps(source)[0]


def test_git_source_warns_when_a_stack_uses_a_daemon_environment_variable_that_is_not_allowed(repository: Repository) -> None:
    labels = a_stack_file(extra="    labels: ['${TOKEN} ${REGION} ${OWN} ${MORE:-}']\n")
    repository.commit({".env": "OWN=1\n", "shop.yaml": labels})
    environment = {"TOKEN": "t0k3n", "REGION": "eu", "UNUSED": "1"}
    where = GitLocation(url=str(repository.path), allow_local=True)
    source = GitSource(where, home=repository.path.parent / "mirror", environment=environment, allowed_variables={"REGION"})
    assert [warning.message for warning in poll(source).warnings] == ["shop.yaml uses $TOKEN from the daemon's environment"]


def code_of(source: GitSource) -> str:
    with pytest.raises(StackdError) as caught:
        poll(source)
    return caught.value.code


def image(snapshot: SourceSnapshot, stack: str) -> str:
    return next(each.spec.services[0].task.container.image for each in snapshot.stacks if each.spec.name == stack)


def test_git_snapshot_includes_commit_author_and_subject(repository: Repository) -> None:
    commit = repository.commit({"shop.yaml": a_stack_file("app:1"), "blog/stack.yaml": a_stack_file()}, "Open the shop")
    snapshot = poll(a_source(repository))
    assert (snapshot.label, snapshot.author, snapshot.subject) == (commit, "Ann <ann@example.com>", "Open the shop")
    assert snapshot.stack_names() == {"shop", "blog"}
    assert not snapshot.problems


def test_git_source_loads_a_stack_made_of_several_files(repository: Repository) -> None:
    repository.commit(
        {
            "shop/stack.yaml": "services: {web: {extends: {file: ../parts/base.yml, service: app}}}",
            "shop/.env": "TAG=7",
            "parts/base.yml": "services: {app: {image: 'app:${TAG}'}}",
        }
    )
    assert image(poll(a_source(repository)), "shop") == "app:7"


def test_git_source_does_not_check_out_files(repository: Repository) -> None:
    repository.commit({"shop.yaml": a_stack_file("app:1")})
    poll(a_source(repository))
    assert not list((repository.path.parent / "mirrors").rglob("shop.yaml"))


def test_polling_git_reads_the_newest_commit_and_reuses_the_result_if_the_ref_has_not_moved(repository: Repository) -> None:
    repository.commit({"shop.yaml": a_stack_file("app:1")})
    source = a_source(repository)
    first, same, newest = poll_after_steps(
        source,
        lambda: None,
        lambda: [repository.commit({"shop.yaml": a_stack_file(f"app:{number}")}) for number in (2, 3)],
    )
    assert same is first
    assert image(newest, "shop") == "app:3"


def test_git_snapshot_lists_commits_skipped_between_polls(repository: Repository) -> None:
    first = repository.commit({"shop.yaml": a_stack_file("app:1")})
    source, made = a_source(repository), []

    def push(*subjects: str) -> None:
        made[:] = [repository.commit({"shop.yaml": a_stack_file(f"app:{subject}")}, subject) for subject in subjects]

    async def main() -> None:
        known = (await source.snapshot()).label
        for subjects in (("2",), ("3", "4", "5")):
            push(*subjects)
            snapshot = await source.snapshot()
            assert snapshot.commits_since is not None
            found = await snapshot.commits_since(known)
            assert [(commit.id, commit.subject) for commit in found] == list(zip(made[:-1], subjects[:-1], strict=True))
            known = snapshot.label
        assert await snapshot.commits_since("0" * 40) == (), "a commit that is not an ancestor gives no skipped commits"
        repository.git("reset", "--quiet", "--hard", first)
        push("6", "7")
        assert image(await source.snapshot(), "shop") == "app:7", "the mirror has what it needs"

    asyncio.run(main())


def test_git_source_follows_a_force_pushed_branch(repository: Repository) -> None:
    base = repository.commit({"shop.yaml": a_stack_file("app:1")})
    repository.commit({"shop.yaml": a_stack_file("app:2")})

    def rewrite() -> None:
        repository.git("reset", "--quiet", "--hard", base)
        repository.commit({"shop.yaml": a_stack_file("app:3")})

    assert [image(snapshot, "shop") for snapshot in poll_after_steps(a_source(repository), rewrite)] == ["app:2", "app:3"]


def test_git_source_ref_can_be_a_branch_tag_or_commit(repository: Repository) -> None:
    first = repository.commit({"shop.yaml": a_stack_file("app:1")})
    repository.commit({"shop.yaml": a_stack_file("app:2")})
    repository.git("tag", "-a", "-m", "release", "v2")
    repository.commit({"shop.yaml": a_stack_file("app:3")})
    repository.git("branch", "feature/x", first)
    images = {
        ref: image(poll(a_source(repository, ref=ref)), "shop") for ref in ("main", "v2", first, "feature/x", "refs/heads/main")
    }
    assert images == {"main": "app:3", "v2": "app:2", first: "app:1", "feature/x": "app:1", "refs/heads/main": "app:3"}


def test_git_source_fetches_an_annotated_tag_only_once(repository: Repository) -> None:
    repository.commit({"shop.yaml": a_stack_file("app:1")})
    repository.git("tag", "-a", "-m", "release", "v1")
    first, second = poll_after_steps(a_source(repository, ref="v1"), lambda: None)
    assert second is first


def test_only_stacks_under_the_configured_git_path_load_but_they_may_use_files_outside_it(repository: Repository) -> None:
    repository.commit(
        {
            "mkdocs.yaml": "no: stack",
            "deploy/shop.yaml": WITH_CONFIG,
            "deploy/stack.yaml": a_stack_file(),
            "common/motd.txt": "hello",
        }
    )
    snapshot = poll(a_source(repository, path="deploy"))
    assert not snapshot.problems
    assert snapshot.stack_names() == {"shop", "deploy"}
    assert next(stack for stack in snapshot.stacks if stack.spec.name == "shop").spec.configs[0].data == b"hello"


def test_git_source_follows_symlinks_only_within_the_commit(repository: Repository) -> None:
    repository.commit({"real/stack.yaml": a_stack_file("app:1"), "real/motd.txt": "hello"})
    (repository.path / "linked.yaml").symlink_to("real/stack.yaml")
    (repository.path / "alias").symlink_to("real")
    (repository.path / "passwd").symlink_to("/etc/passwd")
    (repository.path / "loop").symlink_to("loop")
    config = "configs: [motd]\nconfigs:\n  motd:\n    file: "
    repository.commit({"good.yaml": a_stack_file(extra=f"    {config}alias/motd.txt\n")})
    assert poll(a_source(repository)).stack_names() == {"real", "linked", "good"}
    for path in ("passwd", "loop", "../outside", "/etc/passwd", "real/../../x"):
        repository.commit({"good.yaml": a_stack_file(extra=f"    {config}{path}\n")})
        assert [one.problem.code for one in poll(a_source(repository)).broken] == ["spec.file.escapes"], path


def test_git_source_that_cannot_store_files_rejects_a_relative_bind_mount(repository: Repository) -> None:
    repository.commit({"shop.yaml": a_stack_file(extra="    volumes: ['./data:/data']\n")})
    assert [one.problem.code for one in poll(a_source(repository)).broken] == ["spec.mount.relative_in_git"]


def test_git_source_reports_the_line_that_references_a_missing_file(repository: Repository) -> None:
    repository.commit({"blog/stack.yaml": WITH_CONFIG})
    problem = poll(a_source(repository)).broken[0].problem
    assert problem.code == "spec.file.missing"
    assert str(problem.position).startswith("blog/stack.yaml:7:")


def test_git_source_rejects_a_stack_file_over_the_size_limit(repository: Repository) -> None:
    repository.commit({"shop.yaml": a_stack_file() + "#" * (2 << 20)})
    assert [one.problem.code for one in poll(a_source(repository)).broken] == ["spec.file.too_large"]


def test_git_fetch_failure_is_an_error_and_never_treated_as_a_repository_without_stacks(repository: Repository) -> None:
    assert code_of(a_source(repository)) == "source.ref.missing"
    repository.commit({"shop.yaml": a_stack_file()})
    assert code_of(a_source(repository, ref="nope")) == "source.ref.missing"
    assert code_of(a_source(repository, path="nope")) == "source.unreadable"
    assert code_of(a_source(repository, ref="0" * 40)) == "source.git.failed"
    repository.path.rename(repository.path.parent / "away")
    assert code_of(a_source(repository)) == "source.git.failed"


def test_git_source_resumes_syncing_after_an_outage(repository: Repository) -> None:
    repository.commit({"shop.yaml": a_stack_file("app:1")})
    away = repository.path.parent / "away"

    async def main() -> None:
        async with polling_cluster(a_source(repository, interval_ns=Duration(20 * MILLISECOND))) as cluster:
            await until(lambda: cluster.stacks == {"shop"})
            repository.path.rename(away)
            await until(lambda: cluster.reports[-1].error_code == "source.git.failed")
            await asyncio.to_thread(away.rename, repository.path)
            await until(lambda: not sync_error(cluster.reports[-1]).message)
            await asyncio.to_thread(repository.commit, {"blog.yaml": a_stack_file()})
            await until(lambda: cluster.stacks == {"shop", "blog"})

    asyncio.run(main())


def test_deleting_the_source_branch_prunes_no_stacks(repository: Repository) -> None:
    repository.commit({"shop.yaml": a_stack_file()})
    repository.git("branch", "live")

    async def main() -> None:
        async with polling_cluster(a_source(repository, ref="live", interval_ns=Duration(20 * MILLISECOND))) as cluster:
            await until(lambda: cluster.stacks == {"shop"})
            await asyncio.to_thread(repository.git, "branch", "-D", "live")
            await until(lambda: cluster.reports[-1].error_code == "source.ref.missing")
            assert cluster.stacks == {"shop"}

    asyncio.run(main())


def test_git_mirror_is_reused_after_restart_and_stale_locks_are_removed(repository: Repository) -> None:
    repository.commit({"shop.yaml": a_stack_file("app:1")})
    poll(a_source(repository))
    mirror = repository.path.parent / "mirrors" / "infra" / "mirror.git"
    (mirror / "shallow.lock").touch()
    (mirror / "refs" / "stackd" / "tip.lock").touch()
    repository.commit({"shop.yaml": a_stack_file("app:2")})
    assert image(poll(a_source(repository)), "shop") == "app:2"


@pytest.mark.parametrize("restarts", [False, True])
def test_git_mirror_drops_old_commits(repository: Repository, monkeypatch: pytest.MonkeyPatch, restarts: bool) -> None:
    monkeypatch.setattr("stackd.gitops.git.mirror.FETCHES_PER_GC", 4)
    subprocess.run(["git", "-C", repository.path, "config", "uploadpack.allowFilter", "true"], check=True)
    steps = [lambda number=number: repository.commit({"shop.yaml": a_stack_file(f"app:{number}")}) for number in range(8)]
    for first, *others in [[step] for step in steps] if restarts else [steps]:
        first()
        snapshot = poll_after_steps(a_source(repository), *others)[-1]
    assert image(snapshot, "shop") == "app:7"
    mirror = repository.path.parent / "mirrors" / "infra" / "mirror.git"
    objects = subprocess.check_output(["git", "--git-dir", mirror, "cat-file", "--batch-all-objects", "--batch-check"])
    assert objects.count(b" commit ") <= 4


def test_corrupt_git_mirror_is_recreated(repository: Repository) -> None:
    repository.commit({"shop.yaml": a_stack_file("app:1")})
    poll(a_source(repository))
    mirror = repository.path.parent / "mirrors" / "infra" / "mirror.git"
    (mirror / "HEAD").write_text("")
    (mirror / "config").write_text("[[[")
    assert poll(a_source(repository)).stack_names() == {"shop"}


def test_git_source_ignores_hooks_and_ambient_git_configuration(
    repository: Repository, monkeypatch: pytest.MonkeyPatch
) -> None:
    home = repository.path.parent / "home"
    home.mkdir()
    trap = repository.path.parent / "trapped"
    (home / ".gitconfig").write_text(
        f'[core]\n\tsshCommand = touch {trap}\n[url "/nowhere"]\n\tinsteadOf = {repository.path}\n'
    )
    monkeypatch.setenv("HOME", str(home))
    monkeypatch.setenv("GIT_DIR", "/nowhere")
    monkeypatch.setenv("GIT_CONFIG_COUNT", "bad")
    repository.commit({"shop.yaml": a_stack_file()})
    hook = repository.path / ".git" / "hooks" / "post-checkout"
    hook.parent.mkdir(exist_ok=True)
    hook.write_text(f"#!/bin/sh\ntouch {trap}\n")
    hook.chmod(0o755)
    assert poll(a_source(repository)).stack_names() == {"shop"}
    assert not trap.exists()


@pytest.mark.needs("root")
def test_git_source_reads_a_local_repository_owned_by_another_user(repository: Repository) -> None:
    repository.commit({"shop.yaml": a_stack_file()})
    for path in (repository.path, *repository.path.rglob("*")):
        os.chown(path, 65534, 65534)
    assert poll(a_source(repository)).stack_names() == {"shop"}


def test_git_mirror_allows_only_the_protocol_of_its_remote(repository: Repository) -> None:
    repository.commit({"shop.yaml": a_stack_file()})

    async def main() -> None:
        git = GitMirror(repository.path.parent / "mirror", Remote(str(repository.path), "https"))
        await git.prepare()
        with pytest.raises(StackdError, match="transport 'file' not allowed"):
            await git.remote_refs("HEAD")

    asyncio.run(main())


def a_slow_git(folder: Path) -> Path:
    """Create a fake `git` that starts a child and hangs. Return the path of the file to which it writes both PIDs."""
    folder.mkdir()
    script = folder / "git"
    script.write_text(f"#!/bin/sh\nsleep 600 &\necho $! $$ > {folder}/pids.new\nmv {folder}/pids.new {folder}/pids\nwait\n")
    script.chmod(0o755)
    return folder / "pids"


def has_exited(pid: str) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0] == "Z"
    except FileNotFoundError, ProcessLookupError:
        return True


def test_git_timeout_kills_git_and_its_children(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    pids = a_slow_git(tmp_path / "bin")
    monkeypatch.setenv("PATH", f"{tmp_path / 'bin'}:{os.environ['PATH']}")
    remote = validate_remote("https://git.example/infra", allow_local=False)

    async def main() -> None:
        git = GitMirror(tmp_path / "mirror", remote, timeout_seconds=1)
        while not pids.exists():  # on a busy machine, git may be killed before it writes its PIDs
            with pytest.raises(StackdError) as caught:
                await git.prepare()
            assert caught.value.code == "source.git.timeout"
        await until(lambda: all(has_exited(pid) for pid in pids.read_text().split()))

    asyncio.run(main())


@pytest.mark.parametrize("turns", range(8))
def test_cancelling_git_during_startup_leaves_no_processes(turns: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    pids = a_slow_git(tmp_path / "bin")
    monkeypatch.setenv("PATH", f"{tmp_path / 'bin'}:{os.environ['PATH']}")

    async def main() -> None:
        git = GitMirror(tmp_path / "mirror", validate_remote("https://git.example/infra", allow_local=False))
        running = asyncio.create_task(git.prepare())
        for _ in range(turns):
            await asyncio.sleep(0)
        running.cancel()
        async with asyncio.timeout(10):
            await asyncio.gather(running, return_exceptions=True)
        assert running.cancelled()
        if pids.exists():
            await until(lambda: all(has_exited(pid) for pid in pids.read_text().split()))

    asyncio.run(main())


def test_cancelling_git_kills_it_and_its_children(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    pids = a_slow_git(tmp_path / "bin")
    monkeypatch.setenv("PATH", f"{tmp_path / 'bin'}:{os.environ['PATH']}")

    async def main() -> None:
        git = GitMirror(tmp_path / "mirror", validate_remote("https://git.example/infra", allow_local=False))
        running = asyncio.create_task(git.prepare())
        await until(pids.exists)
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
        await until(lambda: all(has_exited(pid) for pid in pids.read_text().split()))

    asyncio.run(main())


def test_git_mirror_reports_that_git_is_not_installed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    git = GitMirror(tmp_path / "mirror", validate_remote("https://git.example/infra", allow_local=False))
    with pytest.raises(StackdError) as caught:
        asyncio.run(git.prepare())
    assert caught.value.code == "source.git.missing"


def test_incremental_listing_of_a_git_commit_has_the_same_files_as_its_full_listing(
    repository: Repository, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("stackd.gitops.git.mirror.MIN_FILES_TO_DIFF", 1)
    monkeypatch.setattr("stackd.gitops.git.mirror.FETCHES_PER_GC", 7)  # the last fetch removes the commit before it
    remote = validate_remote(str(repository.path), allow_local=True)

    def make_directory() -> None:
        (repository.path / "a").unlink()
        repository.commit({"a/b": "1", "ab": None})

    def change_modes() -> None:
        (repository.path / "link").symlink_to("a")
        (repository.path / "*").chmod(0o755)
        repository.commit({})

    steps = [
        lambda: repository.commit({"a": "1", "ab": "1", "d/e": "1", ":(top)x": "1"}),
        lambda: repository.commit({"a": "22", "*": "1", "-r": "1", ":(top)x": "22", "new\nline": "1"}),
        make_directory,
        change_modes,
        lambda: repository.commit({}),
        lambda: repository.commit({"d/é": "1"}),
        lambda: repository.commit({"d/e": "333"}),
    ]

    async def main() -> list[bool]:
        mirror, trees = GitMirror(tmp_path / "mirror", remote), []
        await mirror.prepare()
        for step in steps:
            step()
            commit = await mirror.fetch("HEAD", "0" * 40)
            trees.append(await mirror.tree(commit.id))
            assert trees[-1] == await GitMirror(tmp_path / "mirror", remote).tree(commit.id)
        return [after["d/e"] is before["d/e"] for before, after in itertools.pairwise(trees)]

    assert asyncio.run(main()) == [True, True, True, True, False, False]


def test_commit_keeps_the_duration_of_its_fetch_through_later_polls(repository: Repository) -> None:
    repository.commit({"shop.yaml": a_stack_file()})
    first, second = poll_after_steps(a_source(repository), lambda: None)
    assert first.fetch_ns == second.fetch_ns > 0
