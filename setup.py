"""Adds the JSON schemas, the build's own files and the commit to built packages. All other settings are in pyproject.toml."""

import runpy
import shutil
import sys
from pathlib import Path

from setuptools import setup
from setuptools.command.build_py import build_py
from setuptools.command.sdist import sdist

# pip would only say that the version differs. `make` has packaging/check-python.sh for the same purpose.
if sys.version_info < (3, 14):
    sys.exit(
        f"error: cannot install stackd: this is Python {sys.version_info[0]}.{sys.version_info[1]}, and it needs 3.14\n"
        "  hint: use python3.14, as with `pipx install --python python3.14`. "
        "To get it, run this in a clone of stackd's repository: packaging/get-python.sh"
    )


def record_commit(tree: str) -> None:
    """Write the source's commit into the copy of the package in `tree`."""
    commit = runpy.run_path("stackd/util/build_commit.py")["build_commit"]()
    file = Path(tree, "stackd/commit.txt")
    file.unlink()  # it may be a hard link to the checkout's file
    file.write_text(f"{commit}\n")


def bundle_build_files(tree: str) -> None:
    """Copy the files into `tree` with which an installed stackd assembles the package for servers."""
    sources = runpy.run_path("stackd/util/source_files.py")
    for name, path in sources["build_files"]().items():
        target = Path(tree, sources["BUNDLE"], name)
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(path, target)
    for name in sources["SCHEMAS"]:
        shutil.copyfile(Path("schemas", name), Path(tree, "stackd/spec", name))


class BuildWithCommit(build_py):
    def run(self) -> None:
        super().run()
        if not self.editable_mode:
            record_commit(self.build_lib)
            bundle_build_files(self.build_lib)


class SdistWithCommit(sdist):
    def make_release_tree(self, base_dir: str, files: list[str]) -> None:
        super().make_release_tree(base_dir, files)
        record_commit(base_dir)


setup(cmdclass={"build_py": BuildWithCommit, "sdist": SdistWithCommit})
