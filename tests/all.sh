#!/usr/bin/env bash
# All tests: `tests/all.sh PYTEST`. First come those that only compute, since they would keep the others from the processor. Then
# come those with daemons and engines, which mostly wait. Each time two groups run at once; the report of the one in the background
# is shown when both are done. Ctrl-C lets both tidy up.
set -uo pipefail -m # with job control, Ctrl-C is for the group in the foreground, and the other one can be interrupted
pytest=$1
with_hosts=(tests/released tests/integration/{api,cli,cluster,daemon,first_hour,manager,raft})
others=(tests/unit tests/property tests/simulation "${with_hosts[@]}")
report=$(mktemp)
background=
failed=0

tidy_up() {
  [ -z "$background" ] || kill -INT "$background" 2>/dev/null
  wait
  rm "$report"
}

beside() { # TEST...: start these in the background
  "$pytest" "$@" >"$report" 2>&1 </dev/null &
  background=$!
}

run() { # TEST...: run these now, and return when both groups are done
  "$pytest" "$@"
  local code=$?
  [ "$code" -ne 2 ] || exit 2 # interrupted
  [ "$code" -eq 0 ] || failed=$code
  echo "Waiting for the tests in the background"
  wait "$background" || failed=$?
  background=
  cat "$report"
}

trap tidy_up EXIT
trap 'exit 143' TERM
beside --timeout=600 tests/simulation
run --timeout=600 tests/unit tests/property
beside "${with_hosts[@]}"
run tests "${others[@]/#/--ignore=}"
exit "$failed"
