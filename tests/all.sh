#!/usr/bin/env bash
# Run all tests: `tests/all.sh PYTEST`. The CPU-bound tests run first, in two parallel groups, because they would starve the
# others. The tests with daemons and dockerd mostly wait, so they run in three. The output of the background groups is printed
# when all groups of a phase have finished, and the failures of all groups are listed again at the end. On Ctrl-C, all groups
# clean up.
set -uo pipefail -m # job control: Ctrl-C reaches only the foreground group, and the background groups don't ignore SIGINT
pytest=$1
first=(tests/integration/{ci,cluster,docker,docker_api,gitops,install,web})
second=(tests/released tests/integration/{api,cli,daemon,first_hour,ingress,manager,parity,process,raft,takeover})
others=(tests/unit tests/property tests/simulation "${first[@]}" "${second[@]}")
reports=$(mktemp -d)
background=()
failed=0

clean_up() {
  [ "${#background[@]}" -eq 0 ] || kill -INT "${background[@]}" 2>/dev/null
  wait
  rm -r "$reports"
}

run_in_background() { # TEST...: start these tests in the background
  "$pytest" "$@" >"$reports/${#background[@]}" 2>&1 </dev/null &
  background+=($!)
}

run() { # TEST...: run these tests, then wait for the background groups
  "$pytest" "$@" | tee -ia "$reports/all"
  local code=${PIPESTATUS[0]} group
  [ "$code" -ne 2 ] || exit 2 # interrupted
  [ "$code" -eq 0 ] || failed=$code
  echo "Waiting for the tests in the background"
  for group in "${!background[@]}"; do
    wait "${background[group]}" || failed=$?
    tee -a "$reports/all" <"$reports/$group"
  done
  background=()
}

trap clean_up EXIT
trap 'exit 143' TERM
run_in_background --timeout=600 tests/simulation
run --timeout=600 tests/unit tests/property
run_in_background "${first[@]}"
run_in_background "${second[@]}"
run tests "${others[@]/#/--ignore=}"
echo "Results of all groups:"
grep -aE '^(FAILED|ERROR) tests/|^=+ .* in [0-9.]+s' "$reports/all"
exit "$failed"
