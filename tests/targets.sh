#!/usr/bin/env bash
# Run each documented make target in its smallest form, so that none breaks unnoticed. Needs root.
# The targets that CI runs in full are in .ci/run. tests/unit/project/test_targets.py checks that no target is left out.
set -euo pipefail
cd "$(dirname "$0")/.."
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

make help
make env
make lint
make check ARGS='-k test_targets'
make demo ARGS='--once --executor process'
make cli-reference  # writes the same text again, since `make test` has checked that the page is current
make key-reference  # likewise
make transcripts ARGS='-k transcript_of_a_good_release'  # likewise
make docs
grep -q 'Rotate the database password' build/site/search/search_index.json
make check-enter
make test-long ARGS='--collect-only -qq'
make deb DEB_ARGS="--out $scratch"
make dist DIST="$scratch/dist"
dpkg-deb --extract "$scratch"/stackd_*.deb "$scratch/deb"
"$scratch/deb/usr/lib/stackd/bin/python3" -I "$scratch/deb/usr/bin/stackd" validate -f examples/stacks/hello
make test-vm --assume-old=deb ARGS='--setup-plan -qqq' >/dev/null  # boots nothing: that takes many minutes
make test-mirrors --assume-old=deb ARGS="--summary --directory $scratch/mirrors"  # likewise
make test-memory-pressure ARGS=--help >/dev/null  # likewise
make fuzz N=50
make soak COUNT=2
make soak-raft COUNT=2
make explore DEPTH=1 ARGS='--shapes global --operations crash'
make age DAYS=2
make test-untidy ARGS='--stacks log-folder --applications routed --commits readme'
make commits COUNT=1 ARGS='--commits 10'
make mutants COUNT=1 ARGS='--seeds 1 --only "tasks are not spread"' \
  GENERATED='--unit-only --only constraints --tests tests/unit/engine/schedule/test_scheduling.py'
make corpus CORPUS=tests/fixtures/oracle ARGS='-k test_corpus.py'  # the other corpus tests need many real stacks
git init --quiet "$scratch/operations"
for tag in 1 2; do
  echo "services: {web: {image: 'web:$tag'}}" >"$scratch/operations/compose.yaml"
  git -C "$scratch/operations" add compose.yaml
  git -C "$scratch/operations" -c user.name=test -c user.email=test@example.org commit --quiet --message "Deploy $tag"
done
make replay-history REPOSITORY="$scratch/operations" ARGS="--nodes 1 --logs $scratch/history"
make churn CYCLES=3
make chaos-raft DURATION=5
make attack CONNECTIONS=50
make bench NAME=wal
make release-record COMMIT="$(git rev-parse --short=7 HEAD)" ARGS="--out $scratch"

# These two rewrite committed files, and the third removes the environment, so they run in a copy.
mkdir "$scratch/copy"
git archive HEAD | tar --extract --directory "$scratch/copy"
mkdir "$scratch/copy/build"
ln -s "$PWD"/build/zig-* "$scratch/copy/build/"
make -C "$scratch/copy" enter
make -C "$scratch/copy" lock UPGRADE=
make -C "$scratch/copy" clean
