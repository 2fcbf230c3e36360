"""Builds small repositories for the replay's tests."""

from tests.history.repository import git


def a_repository(folder, *commits):
    """Create a repository with one commit for each mapping of paths to texts. None deletes a file."""
    folder.mkdir()
    git(folder, "init", "--quiet")
    for number, files in enumerate(commits):
        for path, text in files.items():
            (folder / path).parent.mkdir(parents=True, exist_ok=True)
            if text is None:
                (folder / path).unlink()
            else:
                (folder / path).write_text(text)
        git(folder, "add", "--all")
        git(folder, "commit", "--quiet", "--message", f"Commit {number}")
    return folder
