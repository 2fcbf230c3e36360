"""Tests of git repositories with symlinks, submodules, LFS pointers, large files and SHA-256 object IDs."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from types import SimpleNamespace

import pytest

from stackd.base.errors import SpecErrors, StackdError
from stackd.content.store import ContentStore
from stackd.daemon.roles.sources import MountedFileStore
from stackd.gitops.git.mirror import MAX_BLOB_BYTES, BlobReader, GitMirror
from stackd.gitops.git.remote import validate_remote
from stackd.gitops.sources.git_source import FAILURES_PER_MIRROR, GitLocation, GitSource
from stackd.gitops.trees.worktree import worktree
from stackd.manager.sources.options import SyncOptions
from stackd.spec.named_environment import NO_ENVIRONMENT
from tests.support.builders.sources import Repository, a_stack_file
from tests.support.builders.synced_cluster import SyncedCluster, synced_cluster
from tests.support.hosts.small_disks import full_disk, small_disk

pytestmark = pytest.mark.needs("git")

WITH_CONFIG = a_stack_file(extra="    configs: [site]\nconfigs:\n  site:\n    file: site.conf\n")


@pytest.fixture
def repository(tmp_path: Path) -> Repository:
    return Repository(tmp_path / "infra")


@pytest.fixture
def mirrors(tmp_path: Path) -> Path:
    return tmp_path / "mirrors"


def a_source(repository: Repository, mirrors: Path, path: str = "") -> GitSource:
    where = GitLocation(url=str(repository.path), path=path, allow_local=True)
    return GitSource(where, home=mirrors / "infra", environment={})


def synced(source: GitSource, *steps: Callable[[], object], approve_prune: bool = False) -> SyncedCluster:
    """Sync the source initially and after each step, and return the resulting cluster."""

    async def main() -> SyncedCluster:
        async with synced_cluster(source) as cluster:
            await cluster.watcher.sync_now()
            for step in steps:
                step()
                await cluster.watcher.sync_now(SyncOptions(approve_prune=approve_prune))
        return cluster

    return asyncio.run(main())


def four_stacks(repository: Repository) -> None:
    repository.commit(
        {f"prod/{name}/stack.yaml": WITH_CONFIG for name in "abcd"} | {f"prod/{name}/site.conf": "x" for name in "abcd"}
    )


def test_stack_is_kept_when_its_directory_becomes_a_symlink_within_the_repository(
    repository: Repository, mirrors: Path
) -> None:
    four_stacks(repository)

    def share() -> None:
        (repository.path / "shared").mkdir()
        (repository.path / "prod/b").rename(repository.path / "shared/b")
        (repository.path / "prod/b").symlink_to("../shared/b")
        repository.commit({})

    cluster = synced(a_source(repository, mirrors, "prod"), share)
    assert cluster.stacks == set("abcd")
    assert cluster.manager.view.stacks["b"].owner.file == "b/stack.yaml"
    assert not cluster.pruned[-1]


def test_repository_directory_to_deploy_from_may_be_a_symlink(repository: Repository, mirrors: Path) -> None:
    four_stacks(repository)
    (repository.path / "live").symlink_to("prod")
    repository.commit({})
    assert synced(a_source(repository, mirrors, "live")).stacks == set("abcd")


def a_submodule(repository: Repository) -> None:
    shutil.rmtree(repository.path / "prod/b")
    repository.git("add", "--all")
    repository.git("update-index", "--add", "--cacheinfo", f"160000,{repository.git('rev-parse', 'HEAD')},prod/b")
    repository.git("commit", "--quiet", "-m", "a submodule")


def a_link_out(repository: Repository) -> None:
    shutil.rmtree(repository.path / "prod/b")
    (repository.path / "prod/b").symlink_to("/srv/elsewhere")
    repository.commit({})


@pytest.mark.parametrize(
    ("change", "why"), [(a_submodule, "is a submodule"), (a_link_out, "is a symlink whose target is not in")]
)
def test_stack_is_not_pruned_when_its_directory_becomes_a_submodule_or_broken_symlink(
    change: Callable[[Repository], None], why: str, repository: Repository, mirrors: Path
) -> None:
    four_stacks(repository)

    async def main() -> None:
        async with synced_cluster(a_source(repository, mirrors, "prod")) as cluster:
            await cluster.watcher.sync_now()
            change(repository)
            with pytest.raises(StackdError, match=f'cannot read the stack "b": b {why}') as caught:
                await cluster.watcher.sync_now()
            assert (caught.value.code, cluster.stacks) == ("source.stack.skipped", set("abcd"))

    asyncio.run(main())


def test_unreadable_stack_is_pruned_after_approval(repository: Repository, mirrors: Path) -> None:
    four_stacks(repository)
    cluster = synced(a_source(repository, mirrors, "prod"), lambda: a_submodule(repository), approve_prune=True)
    assert cluster.stacks == set("acd")


@pytest.mark.parametrize(
    ("content", "what"),
    [
        (f"version https://git-lfs.github.com/spec/v1\noid sha256:{7:064d}\nsize 12345\n", "Git LFS"),
        ("\0GITCRYPT\0\1\2", "git-crypt"),
    ],
)
def test_lfs_pointer_or_git_crypt_file_is_not_deployed(content: str, what: str, repository: Repository, mirrors: Path) -> None:
    repository.commit({".stackd.yaml": "on_error: stop", "web.yaml": WITH_CONFIG, "site.conf": content})
    with pytest.raises(SpecErrors, match=what) as caught:
        synced(a_source(repository, mirrors))
    (problem,) = caught.value.problems
    assert problem.code == "spec.file.placeholder"
    assert str(problem.position).startswith("web.yaml:7:")


def test_submodules_cause_one_warning_and_referencing_a_file_in_one_is_an_error(repository: Repository, mirrors: Path) -> None:
    library = Repository(repository.path.parent / "library")
    library.commit({"site.conf": "x", "stack.yaml": a_stack_file()})
    repository.commit({"web.yaml": a_stack_file()})
    for name in ("lib", "apps/one", "apps/two", "apps/three"):
        repository.git("-c", "protocol.file.allow=always", "submodule", "--quiet", "add", str(library.path), name)
    repository.commit({})
    cluster = synced(a_source(repository, mirrors))
    assert cluster.stacks == {"web"}
    (warning,) = cluster.deployed[-1].warnings
    assert warning.code == "source.submodule.ignored"
    assert "apps/one, apps/three, apps/two and others" in warning.message
    repository.commit({"web.yaml": WITH_CONFIG.replace("site.conf", "lib/site.conf")})
    with pytest.raises(StackdError, match=r'"lib/site\.conf" is in the submodule "lib"'):
        synced(a_source(repository, mirrors))
    with pytest.raises(StackdError, match='"apps/one" is a submodule'):
        synced(a_source(repository, mirrors, "apps/one"))


def test_git_source_reads_only_stack_blobs_in_a_repository_of_20000_files(repository: Repository, mirrors: Path) -> None:
    files = {f"stacks/s{number}/stack.yaml": a_stack_file() for number in range(50)}
    files |= {f"src/{number % 200}/{number}.txt": str(number) for number in range(20_000)}
    stream = "".join(f"M 100644 inline {path}\ndata {len(text)}\n{text}\n" for path, text in files.items())
    head = "commit refs/heads/main\ncommitter Ann <ann@example.com> 0 +0000\ndata 3\nall\n"
    subprocess.run(["git", "fast-import", "--quiet"], cwd=repository.path, input=head + stream, text=True, check=True)
    repository.git("reset", "--quiet", "--hard")
    source = a_source(repository, mirrors)
    reads: list[str] = []

    class Counting(BlobReader):
        def read_all(self, object_ids: Sequence[str]) -> Iterator[bytes]:
            reads.extend(object_ids)
            return super().read_all(object_ids)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("stackd.gitops.git.mirror.BlobReader", Counting)
        change = {"stacks/s7/stack.yaml": a_stack_file("app:2"), "src/0/0.txt": "new"}
        cluster = synced(source, lambda: repository.commit(change))
    assert len(cluster.stacks) == 50
    assert len(cluster.deployed) == 2
    assert len(reads) == 50 + 1, "only the changed stack is read from the second commit"


def size_of(folder: Path) -> int:
    return sum(path.stat().st_size for path in folder.rglob("*") if path.is_file())


def test_git_fetch_omits_blobs_over_the_size_limit(
    repository: Repository, mirrors: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("stackd.gitops.git.mirror.MAX_BLOB_BYTES", 4 << 20)
    (repository.path / "video.bin").write_bytes(os.urandom(5 << 20))
    repository.commit({"web.yaml": WITH_CONFIG, "site.conf": "x"})
    source = a_source(repository, mirrors)
    assert synced(source).stacks == {"web"}
    assert size_of(mirrors) < 1 << 20


def test_oversized_file_in_git_becomes_readable_once_it_shrinks(repository: Repository, mirrors: Path) -> None:
    data = os.urandom((MAX_BLOB_BYTES >> 1) + 1).hex()
    repository.commit({"web.yaml": a_stack_file(), "site.conf": data})
    cluster = synced(
        a_source(repository, mirrors), lambda: repository.commit({"web.yaml": WITH_CONFIG, "site.conf": data[: 900 * 1024]})
    )
    (stack,) = cluster.deployed[-1].stacks
    assert len(stack.spec.configs[0].data) == 900 * 1024


def test_git_source_handles_a_repository_converted_from_sha1_to_sha256(repository: Repository, mirrors: Path) -> None:
    repository.commit({"one.yaml": a_stack_file()})

    def convert() -> None:
        shutil.rmtree(repository.path)
        repository.path.mkdir()
        repository.git("init", "--quiet", "--initial-branch=main", "--object-format=sha256")
        assert len(repository.commit({"one.yaml": a_stack_file(), "two.yaml": a_stack_file()})) == 64

    assert synced(a_source(repository, mirrors), convert).stacks == {"one", "two"}


def test_git_fetch_removes_the_partial_pack_of_a_killed_fetch(repository: Repository, mirrors: Path) -> None:
    repository.commit({"one.yaml": a_stack_file()})
    synced(a_source(repository, mirrors))
    half = mirrors / "infra/mirror.git/objects/pack/tmp_pack_XXXX"
    half.write_bytes(b"PACK")
    repository.commit({"two.yaml": a_stack_file()})
    synced(a_source(repository, mirrors))
    assert not half.exists()


@pytest.mark.parametrize(
    ("used_bytes", "code", "said"),
    [
        (1 << 20, "source.too_large", "larger than 1 MiB, half of the free disk space"),
        (1 << 30, "source.git.no_space", "the disk of .*/mirrors/infra is too full"),
    ],
)
def test_git_fetch_that_would_fill_the_disk_is_aborted_and_cleaned_up(
    repository: Repository, mirrors: Path, monkeypatch: pytest.MonkeyPatch, used_bytes: int, code: str, said: str
) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda _path: SimpleNamespace(used=used_bytes, free=2 << 20))
    for number in range(3):
        (repository.path / f"{number}.bin").write_bytes(os.urandom(1 << 20))
    repository.commit({"one.yaml": a_stack_file()})
    with pytest.raises(StackdError, match=said) as caught:
        synced(a_source(repository, mirrors))
    assert caught.value.code == code
    assert size_of(mirrors) < 1 << 16


@pytest.mark.needs("root")
@pytest.mark.parametrize("has_mirror", [False, True])
def test_full_disk_is_named_and_the_fetch_works_once_it_has_room(
    repository: Repository, mirrors: Path, has_mirror: bool
) -> None:
    source = a_source(repository, mirrors)

    async def main() -> None:
        if has_mirror:
            repository.commit({"one.yaml": a_stack_file()})
            await source.snapshot()
        commit = repository.commit({"two.yaml": a_stack_file()})
        with full_disk(mirrors):
            for _ in range(FAILURES_PER_MIRROR + 2):  # a new mirror fails at another step
                with pytest.raises(StackdError) as caught:
                    await source.snapshot()
                assert caught.value.code == "source.git.no_space"
        assert (await source.snapshot()).label == commit
        await source.close()

    with small_disk(mirrors, "4m"):
        asyncio.run(main())


def test_git_mirror_is_recreated_after_repeated_fetch_failures(repository: Repository, mirrors: Path) -> None:
    repository.commit({"one.yaml": a_stack_file()})
    synced(a_source(repository, mirrors))
    (mirrors / "infra/mirror.git/shallow").write_bytes(bytes(41))
    source = a_source(repository, mirrors)

    async def main() -> None:
        for _ in range(3):
            with pytest.raises(StackdError, match=r"source\.git\.failed"):
                await source.snapshot()
        assert (await source.snapshot()).stack_names() == {"one"}

    asyncio.run(main())


def test_unsupported_git_version_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    script = tmp_path / "git"
    script.write_text("#!/bin/sh\necho git version 2.20.1\n")
    script.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    git = GitMirror(tmp_path / "mirror", validate_remote("https://git.example/infra", allow_local=False))
    with pytest.raises(StackdError, match="git version 2") as caught:
        asyncio.run(git.prepare())
    assert caught.value.code == "source.git.old"


def test_bind_mounted_files_pack_to_the_same_archive_from_a_git_working_tree_and_its_commit(
    repository: Repository, mirrors: Path
) -> None:
    """Cover symlinks, executables and hidden files too."""
    stack = a_stack_file(extra="    volumes: ['./html:/www:ro']\n")
    repository.commit(
        {"shop/stack.yaml": stack, "shop/html/a b/ö.html": "x", "shop/html/.htaccess": "y", "theme/site.css": "z"}
    )
    (repository.path / "shop/html/theme").symlink_to("../../theme")
    (repository.path / "shop/html/current").symlink_to("a b")
    (repository.path / "shop/html/run").write_text("#!/bin/sh\n")
    (repository.path / "shop/html/run").chmod(0o755)
    repository.commit({})
    store = MountedFileStore(ContentStore(mirrors / "content"))
    where = GitLocation(url=str(repository.path), allow_local=True)
    snapshot = asyncio.run(GitSource(where, home=mirrors / "infra", environment={}, mount_store=store).snapshot())
    (mount,) = snapshot.stacks[0].spec.services[0].task.container.mounts
    assert store.has(mount.content)
    packer = worktree(repository.path, store).files("shop").packer
    assert packer is not None
    assert packer.pack("html") == (mount.content, mount.size_bytes)


def test_commit_lists_the_stacks_of_another_directory_even_if_they_have_errors(repository: Repository, mirrors: Path) -> None:
    repository.commit({"apps/blog.yaml": a_stack_file(), "tools/shop.yaml": a_stack_file(), "tools/mail.yaml": WITH_CONFIG})
    snapshot = asyncio.run(a_source(repository, mirrors, "apps").snapshot())
    assert [snapshot.names_at(path, NO_ENVIRONMENT) for path in ("tools", "gone")] == [{"shop", "mail"}, set()]
