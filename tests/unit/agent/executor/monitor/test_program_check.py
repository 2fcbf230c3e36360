"""Tests of the check of a task's program before its predecessor stops."""

import stat

import pytest

from stackd.agent.executor.monitor.program_check import MISSING, find_program_problem

FILES = {
    "/bin/serve": stat.S_IFREG | 0o755,
    "/sbin/serve": stat.S_IFREG | 0o644,
    "/app/start": stat.S_IFREG | 0o700,
    "/app/bin/run": stat.S_IFREG | 0o755,
    "/app/text": stat.S_IFREG | 0o644,
    "/app": stat.S_IFDIR | 0o755,
    "/bin/unknown": None,
}


@pytest.mark.parametrize(
    ("program", "search_path", "problem"),
    [
        ("serve", "/sbin:/bin", ""),
        ("/app/start", "", ""),
        ("bin/run", "", ""),
        ("run", "bin", ""),
        ("unknown", "/bin", ""),
        ("/data/start", "", ""),
        ("/entry.sh", "", ""),
        ("typo", "/bin:/data/bin", ""),
        ("typo", "/bin", "executable file not found in $PATH"),
        ("/database/start", "", "no such file or directory"),
        ("/app/text", "", "permission denied"),
        ("/app", "", "permission denied"),
    ],
)
def test_only_a_program_that_is_sure_not_to_start_has_a_problem(program, search_path, problem):
    mounts = ["/data/", "/entry.sh"]
    assert find_program_problem(program, search_path, "/app", mounts, lambda path: FILES.get(path, MISSING)) == problem


def test_relative_program_is_found_from_the_root_without_a_working_directory():
    assert find_program_problem("app/start", "", "", [], lambda path: FILES.get(path, MISSING)) == ""
