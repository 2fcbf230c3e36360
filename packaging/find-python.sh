#!/bin/sh
# Prints the interpreter that make uses: an installed Python of the version in .python-version, or else python3.
read -r wanted <"${0%/*}/../.python-version"

# Each candidate is run, because pyenv has a command for every version, which fails unless that version is selected.
for python in "python$wanted" python3 "$HOME/.local/bin/python$wanted" "${PYENV_ROOT:-$HOME/.pyenv}/versions/$wanted"*/bin/python3; do
  if [ "$("$python" -c 'import ensurepip, sys; print("%d.%d" % sys.version_info[:2])' 2>/dev/null)" = "$wanted" ]; then
    echo "$python"
    exit
  fi
done
echo python3
