"""The daemon frees the annotations of stackd's functions, and of nothing else."""

import subprocess
import sys

PROGRAM = """
import tempfile, typing
from stackd.base import errors
from stackd.daemon.function_annotations import free_function_annotations
from stackd.util import pinned_code

free_function_annotations()
from stackd.util import shielding
pinned_code.pin(["stackd.backup"], tempfile.gettempdir())
from stackd.backup import repository
import tomllib

before, after, pinned = errors.StackdError.__init__, shielding.shielded, repository.parse_sftp_location
assert [function.__annotations__ for function in (before, after, pinned)] == [{}, {}, {}]
assert repository.Repository.is_directory.fget.__annotations__ == {}
assert typing.get_type_hints(repository.Repository)["location"] is str
assert tomllib.loads.__annotations__
try:
    import stackd.absent
except ModuleNotFoundError:
    pass
"""


def test_annotations_of_functions_are_freed_in_earlier_and_later_imports() -> None:
    subprocess.run([sys.executable, "-c", PROGRAM], check=True)
