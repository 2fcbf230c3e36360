"""Builds the Debian package from this checkout: `make deb`. The installer runs it on a server.

One package serves every supported Python. It is laid out as a virtual environment whose versions share one directory of
packages; their extension modules have the version in their names, so they don't collide. Nothing is compiled, so any
machine can build for each architecture. See design/packaging.
"""

from __future__ import annotations

import argparse
import gzip
import hashlib
import os
import platform
import re
import runpy
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from string import Template

HERE = Path(__file__).resolve().parent
CHECKOUT = HERE.parents[1]
REQUIREMENTS = CHECKOUT / "packaging/requirements.txt"

PYTHONS = (11, 12, 13, 14)
"""Supported minor versions of Python 3. The oldest is that of Debian 12. ruamel.yaml.clib has no wheel for 3.15."""

GLIBC = 36
"""Minor version of the oldest supported glibc, which is Debian 12's."""

MACHINES = {"amd64": "x86_64", "arm64": "aarch64"}
"""Debian's names of the supported architectures, and their names in wheels."""

_NEEDRESTART_RULE = "etc/needrestart/conf.d/stackd.conf"

_COMPLETIONS = {
    "bash": "usr/share/bash-completion/completions/stackd",
    "zsh": "usr/share/zsh/vendor-completions/_stackd",
    "fish": "usr/share/fish/vendor_completions.d/stackd.fish",
}


def main() -> None:
    parser = argparse.ArgumentParser(description="Build stackd's Debian package.")
    parser.add_argument("--out", type=Path, default=CHECKOUT, help="directory for the package files (default: the checkout)")
    parser.add_argument("--system-python", action="store_true", help="support only /usr/bin/python3, which builds faster")
    parser.add_argument("--architectures", nargs="+", choices=MACHINES, help="one package for each (default: this machine's)")
    arguments = parser.parse_args()
    if shutil.which("dpkg-deb") is None:
        sys.exit("cannot build the package: dpkg-deb is not installed. Build it on Debian or Ubuntu.")
    if sys.version_info.minor not in PYTHONS:
        sys.exit(f"cannot build the package with Python {platform.python_version()}: use 3.{PYTHONS[0]} to 3.{PYTHONS[-1]}.")
    pythons = (_system_python(),) if arguments.system_python else PYTHONS
    os.umask(0o022)
    try:
        build_all(arguments.out, pythons, arguments.architectures or [_own_architecture()])
    except subprocess.CalledProcessError as error:
        sys.exit(f"cannot build the package: {' '.join(map(str, error.cmd[:4]))} exited with {error.returncode}.")


def build_all(out: Path, pythons: Sequence[int], architectures: Sequence[str]) -> None:
    """Build a package for each architecture, and then remove all other packages of stackd from `out`."""
    out.mkdir(parents=True, exist_ok=True)
    outdated = set(out.glob("stackd_*.deb"))
    for architecture in architectures:
        with tempfile.TemporaryDirectory(prefix="stackd-deb-") as scratch:
            package = build(Path(scratch), out, pythons, architecture)
        print(package)
        outdated.discard(package)
    for package in outdated:
        package.unlink()


def build(scratch: Path, out: Path, pythons: Sequence[int], architecture: str) -> Path:
    """Build one package in `scratch`, and return its file in `out`."""
    root = scratch / "root"
    packages = root / "usr/lib/stackd/packages"
    _install_libraries(packages, pythons, MACHINES[architecture], scratch)
    _install_stackd(packages, scratch / "source")
    _add_environment(packages.parent, pythons)
    _add_system_files(root, packages)
    version = debian_version(runpy.run_path(str(CHECKOUT / "stackd/__init__.py"))["__version__"])
    _add_control_files(root, version=version, architecture=architecture, pythons=pythons)
    package = out / f"stackd_{version}_{architecture}.deb"
    _output("dpkg-deb", "--root-owner-group", "-Zzstd", "-z9", "--build", root, package)
    return package


def debian_version(version: str) -> str:
    """Convert a version such as 1.1.0.dev0 to Debian's form, in which only a tilde sorts before the release."""
    return version.replace(".dev", "~dev")


def _system_python() -> int:
    return int(_output("/usr/bin/python3", "-c", "import sys; print(sys.version_info.minor)"))


def _own_architecture() -> str:
    architecture = _output("dpkg", "--print-architecture").strip()
    if architecture not in MACHINES:
        sys.exit(f"cannot build the package for {architecture}: pass --architectures with {' or '.join(MACHINES)}.")
    return architecture


def _install_libraries(packages: Path, pythons: Sequence[int], machine: str, scratch: Path) -> None:
    """Install the locked libraries for the oldest Python, and add the extension modules for the others."""
    # pip evaluates markers for the Python that runs it, not for the target.
    if marker := re.search(r"python_(full_)?version|platform_machine", REQUIREMENTS.read_text()):
        sys.exit(f"cannot build for several Pythons and architectures: {REQUIREMENTS} has the marker {marker[0]}.")
    tags = ["manylinux2014", *(f"manylinux_2_{minor}" for minor in range(GLIBC, 4, -1))]
    wheels = [f"--platform={tag}_{machine}" for tag in tags]
    wheels += ["--only-binary=:all:", "--no-binary=pysyncobj"]  # PySyncObj is pure Python, and publishes no wheel

    def install(minor: int, requirements: Path, target: Path) -> None:
        print(f"Installing the libraries for Python 3.{minor} on {machine}", file=sys.stderr)
        _pip_install(target, f"--python-version=3.{minor}", *wheels, "--require-hashes", f"--requirement={requirements}")

    install(pythons[0], REQUIREMENTS, packages)
    specific = scratch / "requirements.txt"
    specific.write_text(_version_specific_requirements(packages))
    for minor in pythons[1:]:
        target = scratch / f"3.{minor}"
        install(minor, specific, target)
        for path in target.rglob("*"):
            if path.is_file() and not (shared := packages / path.relative_to(target)).exists():
                shared.parent.mkdir(parents=True, exist_ok=True)
                path.rename(shared)


def _version_specific_requirements(packages: Path) -> str:
    """Return the locked entries of the installed libraries whose wheel serves only one version of Python."""
    entries = {entry.partition("==")[0]: entry for entry in re.split(r"\n(?=\w)", REQUIREMENTS.read_text())}
    specific = []
    for wheel in packages.glob("*.dist-info/WHEEL"):
        if re.search(r"^Tag: cp\d+-cp", wheel.read_text(), re.MULTILINE):
            name = re.sub("[_.]", "-", wheel.parent.name.partition("-")[0]).lower()
            specific.append(entries[name])
    return "\n".join(specific)


def _install_stackd(packages: Path, source: Path) -> None:
    """Install stackd from a copy of the checkout, so that nothing left by an earlier build gets in."""
    for name, path in runpy.run_path(str(CHECKOUT / "stackd/util/source_files.py"))["source_files"]().items():
        (source / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, source / name)
    _write(source / "stackd/commit.txt", f"{_commit()}\n")
    shutil.rmtree(packages / "bin")  # the libraries' own commands
    _pip_install(packages, str(source))
    shutil.rmtree(packages / "bin")
    next(packages.glob("stackd-*.dist-info/direct_url.json")).unlink()


def _commit() -> str:
    return str(runpy.run_path(str(CHECKOUT / "stackd/util/build_commit.py"))["build_commit"]())


def _add_environment(home: Path, pythons: Sequence[int]) -> None:
    """Make `home` a virtual environment of the system's Python, whichever of `pythons` that is."""
    _write(home / "pyvenv.cfg", "home = /usr/bin\ninclude-system-site-packages = false\n")
    links = {"bin/python3": "/usr/bin/python3", **{f"lib/python3.{minor}/site-packages": "../../packages" for minor in pythons}}
    for name, target in links.items():
        (home / name).parent.mkdir(parents=True)
        (home / name).symlink_to(target)


def _add_system_files(root: Path, packages: Path) -> None:
    """Add the command, the systemd units, needrestart's rule, the completion scripts and the documents."""
    _write(root / "usr/bin/stackd", (HERE / "stackd").read_text(), mode=0o755)
    for unit in HERE.parent.glob("*.service"):
        _write(root / "usr/lib/systemd/system" / unit.name, unit.read_text().replace("/usr/bin/env stackd", "/usr/bin/stackd"))
    _write(root / _NEEDRESTART_RULE, (HERE / "needrestart.conf").read_text())
    # This imports only pure Python from the package, so it also works for another architecture.
    for shell, path in _COMPLETIONS.items():
        _write(root / path, _output(sys.executable, "-B", "-m", "stackd.cli", "completion", shell, cwd=packages))
    documents = root / "usr/share/doc/stackd"
    libraries = sorted(path.name.removesuffix(".dist-info") for path in packages.glob("*.dist-info"))
    notices = {"notice": (CHECKOUT / "NOTICE").read_text(), "libraries": "\n".join(f"  {name}" for name in libraries)}
    _write(documents / "copyright", Template((HERE / "copyright").read_text()).substitute(notices))
    (documents / "changelog.gz").write_bytes(gzip.compress((CHECKOUT / "CHANGELOG.md").read_bytes(), mtime=0))


def _add_control_files(root: Path, *, version: str, architecture: str, pythons: Sequence[int]) -> None:
    files = sorted(path for path in root.rglob("*") if path.is_file() and not path.is_symlink())
    control = Template((HERE / "control").read_text()).substitute(
        version=version,
        architecture=architecture,
        size=sum(path.stat().st_size for path in files) // 1024,
        python=f"python3 (>= 3.{pythons[0]}~), python3 (<< 3.{pythons[-1] + 1}~)",
        glibc=f"2.{GLIBC}",
    )
    if commit := _commit():  # `stackd node upgrade --package` compares it
        control += f"Commit: {commit}\n"
    _write(root / "DEBIAN/control", control)
    _write(root / "DEBIAN/conffiles", f"/{_NEEDRESTART_RULE}\n")
    sums = (
        f"{hashlib.md5(path.read_bytes(), usedforsecurity=False).hexdigest()}  {path.relative_to(root)}\n" for path in files
    )
    _write(root / "DEBIAN/md5sums", "".join(sums))
    _write(root / "DEBIAN/triggers", (HERE / "triggers").read_text())
    for script in ("postinst", "prerm", "postrm"):
        _write(root / "DEBIAN" / script, (HERE / script).read_text(), mode=0o755)


def _pip_install(target: Path, *arguments: str) -> None:
    quiet = ("--quiet", "--disable-pip-version-check", "--root-user-action=ignore")
    locked = ("--no-deps", "--use-pep517", "--no-build-isolation")  # the build uses the locked setuptools of this environment
    _output(sys.executable, "-m", "pip", "install", *quiet, *locked, "--no-compile", f"--target={target}", *arguments)


def _output(*command: str | Path, cwd: Path | None = None) -> str:
    return subprocess.run(command, cwd=cwd, check=True, stdout=subprocess.PIPE, text=True).stdout


def _write(path: Path, text: str, mode: int = 0o644) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(mode)


if __name__ == "__main__":
    main()
