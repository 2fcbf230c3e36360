#!/bin/sh
# Usage: packaging/get-python.sh [PREFIX]
#
# Installs conda-forge's Python of the version in .python-version below PREFIX, by default ~/.local, and links it into
# PREFIX/bin. Run it again to update that Python. It needs an older python3 to run py-rattler, which is conda's client.
set -eu
read -r wanted <"$(dirname "$0")/../.python-version"
prefix=${1:-$HOME/.local}
home=$prefix/share/stackd/python$wanted
link=$prefix/bin/python$wanted

fail() { # CAUSE HINT
  printf 'error: cannot install Python %s: %s\n  hint: %s\n' "$wanted" "$1" "$2" >&2
  exit 1
}

case $prefix in
  /*) ;;
  *) fail "$prefix is not an absolute path" "give a folder such as /usr/local, or none" ;;
esac
if [ -e "$link" ] && [ "$(readlink "$link")" != "$home/bin/python$wanted" ]; then
  fail "$link exists" "use that Python, or remove it first"
fi
python3 -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 10))' 2>/dev/null ||
  fail "this script needs python3, version 3.10 or later with venv" \
    "on Debian and Ubuntu, run: sudo apt install python3-venv; on macOS: brew install python@$wanted"

client=$(mktemp -d)
trap 'rm -r "$client"' EXIT
echo "Installing Python $wanted from conda-forge in $home."
python3 -m venv "$client"
"$client/bin/python" -m pip --quiet --disable-pip-version-check install --only-binary :all: 'py-rattler~=0.30.2'
"$client/bin/python" - "$wanted" "$home" "${STACKD_CONDA_MIRROR:-conda-forge}" <<'END'
import asyncio, pathlib, ssl, sys
import rattler

async def install(version, home, channel):
    specs = [f"python {version}.*", "python-gil"]
    records = await rattler.solve([channel], specs, virtual_packages=rattler.VirtualPackage.detect())
    await rattler.install(records, home, show_progress=False)

asyncio.run(install(*sys.argv[1:]))
if system := ssl.get_default_verify_paths().cafile:  # conda's own list lacks the private CAs that this host trusts
    own = pathlib.Path(sys.argv[2], "ssl/cert.pem")
    own.unlink(missing_ok=True)
    own.symlink_to(system)
END
mkdir -p "$prefix/bin"
ln -sf "$home/bin/python$wanted" "$link"
echo "Installed $("$link" --version) as $link."
case :$PATH: in
  *:"$prefix/bin":*) ;;
  *) echo "For pipx to find it, run: export PATH=\"$prefix/bin:\$PATH\"" ;;
esac
