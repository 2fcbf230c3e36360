#!/usr/bin/env bash
# Run all tests: `tests/all.sh PYTEST`. The CPU-bound tests run first, in two parallel groups, because they would starve the
# others. The tests with daemons and dockerd mostly wait, so they run in three. One group of each phase shows its progress, the
# output of the others follows it, and the failures of all groups are listed again at the end.
#
# Each group has its own process group, so Ctrl-C reaches only this script and not the daemons of the tests.
# The script asks each pytest to stop, and waits until it has removed what it started (see tests/support/interruption.py).
set -uo pipefail
pytest=$1
first=(tests/integration/{ci,cluster,docker,docker_api,gitops,install,web})
second=(tests/released tests/integration/{api,cli,daemon,first_hour,ingress,manager,parity,process,raft,takeover})
others=(tests/unit tests/property tests/simulation "${first[@]}" "${second[@]}")
reports=$(mktemp -d)
groups=()
failed=0

start() { # COMMAND...: start a group in the background
  local report=$reports/${#groups[@]}
  : >"$report"
  set -m # gives the job its own process group
  "$@" >"$report" 2>&1 </dev/null &
  groups+=($!)
  set +m
}

finish_phase() { # show the progress of the first group, then the output of the others
  local group
  tail --follow --lines=+1 --pid="${groups[0]}" "$reports/0" &
  wait $!
  echo "Waiting for the other groups"
  for group in "${!groups[@]}"; do
    wait "${groups[group]}" || failed=$?
    [ "$group" -eq 0 ] || cat "$reports/$group"
    cat "$reports/$group" >>"$reports/all"
  done
  groups=()
}

clean_up() {
  trap '' INT TERM HUP PIPE
  if [ "${#groups[@]}" -gt 0 ]; then
    printf '\nInterrupted. Waiting for the tests to clean up.\n'
    while kill "${groups[@]}" 2>/dev/null; do sleep 0.2; done # repeated, because the code under test may handle the signal
    wait
    kill -- "${groups[@]/#/-}" 2>/dev/null # the children of programs that pytest has killed
  fi
  rm -r "$reports"
}

trap clean_up EXIT
trap 'exit 129' HUP
trap 'exit 130' INT
trap 'exit 143' TERM

# Every run tries the same Hypothesis examples, so that a release can't fail by chance. `make check` searches for new ones.
start "$pytest" --timeout=600 --hypothesis-profile=ci tests/unit tests/property
# The simulations use both cores. At a lower priority, they don't delay the longer group above.
start nice -n 10 "$pytest" --timeout=600 tests/simulation
finish_phase

start "$pytest" tests "${others[@]/#/--ignore=}"
start "$pytest" "${first[@]}"
start "$pytest" "${second[@]}"
finish_phase

echo "Results of all groups:"
grep -aE '^(FAILED|ERROR) tests/|^=+ .* in [0-9.]+s' "$reports/all"
exit "$failed"
