"""The files that the package installs: stackd beside its interpreter, the command, the units and the documents."""

from __future__ import annotations

import gzip
from collections.abc import Mapping
from dataclasses import dataclass
from string import Template

from stackd.packager.python_lock import Archive
from stackd.packager.target import HOME
from stackd.packager.tree import File, Tree, below
from stackd.util.source_files import BUNDLE, SCHEMAS

NEEDRESTART_RULE = "etc/needrestart/conf.d/stackd.conf"

_COPIES = {
    NEEDRESTART_RULE: "needrestart.conf",
    "usr/share/bash-completion/completions/stackd": "completion.bash",
    "usr/share/zsh/vendor-completions/_stackd": "completion.zsh",
    "usr/share/fish/vendor_completions.d/stackd.fish": "completion.fish",
}
_PROGRAMS = {"usr/bin/stackd": "stackd", f"{HOME[1:]}/bin/configure": "configure"}
_UNITS = ("stackd.service", "stackd-shutdown.service")


@dataclass(frozen=True, slots=True)
class Source:
    """A copy of stackd."""

    version: str
    commit: str
    files: Mapping[str, File]
    """Its files, by their paths in a checkout."""

    def text(self, path: str) -> str:
        return self.files[path].data.decode()


def system_tree(source: Source, runtime: Tree, archives: list[Archive]) -> Tree:
    """Return all files by their paths below the root. `runtime` has the interpreter and the libraries."""
    tree = below(HOME, runtime | below("packages", _stackd_tree(source)))
    for path, name in _COPIES.items():
        tree[path] = File(source.files[f"packaging/deb/{name}"].data)
    for path, name in _PROGRAMS.items():
        tree[path] = File(source.files[f"packaging/deb/{name}"].data, is_executable=True)
    for unit in _UNITS:
        text = source.text(f"packaging/{unit}").replace("/usr/bin/env stackd", "/usr/bin/stackd")
        tree[f"usr/lib/systemd/system/{unit}"] = File(text.encode())
    tree["usr/share/doc/stackd/copyright"] = File(_copyright(source, runtime, archives).encode())
    tree["usr/share/doc/stackd/changelog.gz"] = File(gzip.compress(source.files["CHANGELOG.md"].data, mtime=0))
    return tree


def _stackd_tree(source: Source) -> Tree:
    """Return stackd's files as setup.py installs them."""
    tree: Tree = {}
    for path, file in source.files.items():
        tree[path if path.startswith("stackd/") else f"{BUNDLE}/{path}"] = file
    for schema in SCHEMAS:
        tree[f"stackd/spec/{schema}"] = source.files[f"schemas/{schema}"]
    tree["stackd/commit.txt"] = File(f"{source.commit}\n".encode())  # a checkout has only git's placeholder there
    metadata = f"Metadata-Version: 2.4\nName: stackd\nVersion: {source.version}\nLicense-Expression: Apache-2.0\n"
    tree[f"stackd-{source.version}.dist-info/METADATA"] = File(metadata.encode())
    return tree


def _copyright(source: Source, runtime: Tree, archives: list[Archive]) -> str:
    suffix = ".dist-info/METADATA"
    libraries = [path.removeprefix("packages/").removesuffix(suffix) for path in runtime if path.endswith(suffix)]
    return Template(source.text("packaging/deb/copyright")).substitute(
        notice=source.text("NOTICE"),
        programs="\n".join(f"  {archive.name}-{archive.version}" for archive in archives),
        libraries="\n".join(f"  {library}" for library in sorted(libraries)),
    )
