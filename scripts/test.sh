#!/usr/bin/env bash
# Builds and runs the tests, on the build of `cargo run`; scripts/lint.sh has the other checks. A test that lacks a program or a
# permission is skipped. With CI=true such a test fails, unless tests/may-skip.txt names it. The script ends with the time of each part,
# and with the skipped tests.
#
#   scripts/test.sh                       the Rust tests, and the Python tests in tests/python/core.txt; needs no root
#   scripts/test.sh --all                 all tests but the soaks; installs PyTorch (3 GB), a browser and databases
#   scripts/test.sh -p CRATE [ARGUMENTS]  builds and runs only the tests of this crate; --lib, --test NAME or a filter chooses some of them
#   scripts/test.sh ARGUMENTS             builds everything, and runs the Rust tests that nextest chooses with these arguments
# shellcheck disable=SC2329 # functions are called by `part` and `trap`
set -euo pipefail
cd "$(dirname "$0")/.."
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$PWD/target}"
export BONFIRE_BIN="$CARGO_TARGET_DIR/debug/bonfire"

export PROPTEST_RNG_SEED="${PROPTEST_RNG_SEED:-1}" # the seed of the property tests

case "$*" in
'') scope=core ;;
--all) scope=all ;;
-h | --help) exec sed -n '2,/^# shellcheck/{/shellcheck/!s/^# \?//p}' scripts/test.sh ;;
*) scope=rust ;;
esac

notes="$(mktemp -d)"
export BONFIRE_SKIPPED="$notes/skipped" # tests add lines with a reason, a tab and their name
touch "$BONFIRE_SKIPPED" "$notes/times"

part() { # NAME COMMAND...
  local TIMEFORMAT=$'%0R\t%0U\t%0S\t'"$1" status=0 file="$notes/time-$BASHPID"
  { time "${@:2}" 2>&3 3>&- || status=$?; } 3>&2 2>"$file"
  printf '%s\t%s\n' "$(tail -n 1 "$file")" "$status" >>"$notes/times"
  return "$status"
}

left_out() {
  printf '\nleft out: the crates in rust/, and these Python tests, which take long, or need PyTorch, a browser, databases or containers\n'
  for folder in tests/python/*/; do
    names="$(find "$folder" -name 'test_*.py' | sort | grep -vxFf tests/python/core.txt | sed 's/.*test_//; s/.py$//' | xargs)" || true
    [ -z "$names" ] || fold --spaces --width 110 <<<"$(basename "$folder"): $names" | sed '1s/^/  /; 2,$s/^/      /'
  done
  echo "scripts/test.sh --all runs them too, and scripts/soak.sh lists the longest tests"
}

summary() {
  awk -F '\t' 'BEGIN { printf "\n%-14s%8s%19s\n", "", "minutes", "processor minutes" }
    { printf "%-14s%8.1f%19.1f%s\n", $4, $1 / 60, ($2 + $3) / 60, $5 ? "  FAILED" : "" }' "$notes/times"
  sort -u "$BONFIRE_SKIPPED" | awk -F '\t' '$1 != reason { reason = $1; print "\nskipped, because " reason ":" } { print "  " $2 }
    END { print "\n" NR (NR == 1 ? " test was" : " tests were") " skipped for lack of a program or a permission" }'
  [ "$scope" != core ] || left_out
  rm -rf "$notes"
}
trap summary EXIT

nextest() {
  PATH="$CARGO_TARGET_DIR/programs/cargo-nextest/bin:$PATH:/usr/sbin" cargo-nextest nextest run --locked "$@"
}

part installing scripts/install-for-tests.sh "$scope"
# A shim, such as pyenv's, takes longer to start than Python itself, and most trials of the tests start Python.
if [ "$(head -c 2 "$(command -v python3)")" = '#!' ]; then
  PATH="$(python3 -c 'import os, sys; print(os.path.dirname(sys.executable))'):$PATH"
fi
# With other packages, Cargo would enable other features and build the tensor crates again. custom-model needs all, and has no tests.
if [ "${1:-}" = -p ] && [ "${2:-}" != cluster-tests ]; then
  part "Rust tests" nextest -p custom-model "$@"
  exit
fi
part building cargo build --workspace --bins --tests --locked
if [ "$scope" = rust ]; then
  part "Rust tests" nextest --workspace "$@"
  exit
fi

status=0
if [ "$scope" = all ]; then
  part "building rust/" scripts/rust-crates.sh build --all-targets
  part "tests of rust/" scripts/rust-crates.sh test --quiet || status=$?
  export BONFIRE_TORCH="${BONFIRE_TORCH:-$CARGO_TARGET_DIR/torch}"
  tests=(tests/python)
else
  mapfile -t tests < <(grep -v '^#' tests/python/core.txt)
fi

# The Rust tests run while the Python tests wait. In a pipe, unlike in the background, both get Ctrl-C.
rust_tests() {
  # Without --tests, it would also build the examples, which no test runs.
  part "Rust tests" nextest --workspace --tests --profile quick --no-fail-fast --status-level slow >&2
}
# The tests wait about half of their time. Each file stays in one process, because its tests share fleets and servers.
rust_tests 2>"$notes/rust" | part "Python tests" scripts/python.sh -m pytest --quiet --numprocesses $((2 * $(nproc))) --maxprocesses 8 --dist loadfile \
  --no-loadscope-reorder --durations 15 "${tests[@]}" || status=$?
cat "$notes/rust" >&2
exit "$status"
