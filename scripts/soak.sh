#!/usr/bin/env bash
# Runs tests that take too long for scripts/test.sh. Without a name, it lists the names.
#
#   scripts/soak.sh NAME [ARGUMENTS]  runs tests/soak/NAME/run.sh, whose top has its settings and needs; arguments are for pytest or nextest
set -euo pipefail
cd "$(dirname "$0")/.."

if [ ! -f "tests/soak/${1:-}/run.sh" ]; then
  echo "usage: scripts/soak.sh NAME [ARGUMENTS]; the top of tests/soak/NAME/run.sh says more"
  for script in tests/soak/*/run.sh; do
    printf '  %-13s%s\n' "$(basename "${script%/*}")" "$(sed -n '1s/^# //p' "$script")"
  done
  [[ "${1:---help}" =~ ^(-h|--help)$ ]] || { echo "no soak is named $1" >&2 && exit 2; }
  exit
fi
script="tests/soak/$1/run.sh"
shift
. tests/support/soak.sh
# shellcheck source=/dev/null
. "$script"
