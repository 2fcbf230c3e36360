#!/usr/bin/env bash
# Run all tests: `tests/all.sh PYTEST`. The CPU-bound tests run first, because they would starve the others. The tests with
# daemons and dockerd, which mostly wait, run second. Each phase runs two groups in parallel, and prints the background group's
# output when both have finished. On Ctrl-C, both groups clean up.
set -uo pipefail -m # job control: Ctrl-C reaches only the foreground group, and the background group doesn't ignore SIGINT
pytest=$1
with_hosts=(tests/released tests/integration/{api,cli,cluster,daemon,first_hour,manager,raft})
others=(tests/unit tests/property tests/simulation "${with_hosts[@]}")
report=$(mktemp)
background=
failed=0

clean_up() {
  [ -z "$background" ] || kill -INT "$background" 2>/dev/null
  wait
  rm "$report"
}

run_in_background() { # TEST...: start these tests in the background
  "$pytest" "$@" >"$report" 2>&1 </dev/null &
  background=$!
}

run() { # TEST...: run these tests, then wait for the background group
  "$pytest" "$@"
  local code=$?
  [ "$code" -ne 2 ] || exit 2 # interrupted
  [ "$code" -eq 0 ] || failed=$code
  echo "Waiting for the tests in the background"
  wait "$background" || failed=$?
  background=
  cat "$report"
}

trap clean_up EXIT
trap 'exit 143' TERM
run_in_background --timeout=600 tests/simulation
run --timeout=600 tests/unit tests/property
run_in_background "${with_hosts[@]}"
run tests "${others[@]/#/--ignore=}"
exit "$failed"
