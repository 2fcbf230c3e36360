#!/bin/sh
# Usage: packaging/check-python.sh PYTHON. Says what to do if that interpreter can't create stackd's virtual environment.
python=$1
scripts=${0%/*}
read -r wanted <"$scripts/../.python-version"

fail() { # CAUSE HINT
  printf 'error: cannot create the virtual environment: %s\n  hint: %s\n' "$1" "$2" >&2
  exit 1
}

fail_for_version() { # CAUSE
  found=$("$scripts/find-python.sh")
  [ "$(version_of "$found")" != "$wanted" ] || fail "$1" "repeat the command with PYTHON=$found"
  fail "$1" "to install Python $wanted in your home directory, run: $scripts/get-python.sh"
}

version_of() { # PYTHON
  "$1" -c 'import sys; print("%d.%d" % sys.version_info[:2])' 2>/dev/null
}

version=$(version_of "$python") || fail_for_version "$python was not found"
if [ "${version%.*}" -lt 3 ] || [ "${version#*.}" -lt "${wanted#*.}" ]; then
  fail_for_version "$python is Python $version, and stackd needs $wanted"
fi
if [ "$version" != "$wanted" ] && ! command -v "${CC:-cc}" >/dev/null; then
  fail_for_version "$python is Python $version, for which ruamel.yaml.clib needs a C compiler"
fi
if ! "$python" -c 'import ensurepip, venv' 2>/dev/null; then
  fail "$python has no venv module" "on Debian and Ubuntu, run: sudo apt install python$version-venv"
fi
