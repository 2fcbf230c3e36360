#!/bin/sh
# Usage: packaging/check-python.sh PYTHON. Says what to do if that interpreter can't create stackd's virtual environment.
python=$1

fail() { # CAUSE HINT
  printf 'error: cannot create the virtual environment: %s\n  hint: %s\n' "$1" "$2" >&2
  exit 1
}

is_supported() { # PYTHON
  "$1" -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null
}

if ! is_supported "$python"; then
  version=$("$python" -c 'import platform; print(platform.python_version())' 2>/dev/null)
  if [ -n "$version" ]; then
    cause="$python is Python $version, and stackd needs 3.11 or later"
  else
    cause="$python was not found"
  fi
  for other in python3.14 python3.13 python3.12 python3.11; do
    if is_supported "$other"; then
      fail "$cause" "repeat the command with PYTHON=$other"
    fi
  done
  fail "$cause" "install python3.11 (on Debian and Ubuntu: python3.11-venv), and repeat the command with PYTHON=python3.11"
fi

if ! "$python" -c 'import ensurepip, venv' 2>/dev/null; then
  package=$("$python" -c 'import sys; print("python%d.%d-venv" % sys.version_info[:2])')
  fail "$python has no venv module" "on Debian and Ubuntu, run: sudo apt install $package"
fi
