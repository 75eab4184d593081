#!/usr/bin/env bash
# Lets the leader decide the jobs of a real cluster on a simulated clock: scripts/trace.sh SLICE [--no-interruptions] > schedule.csv
#
#   SLICE     CSV with the columns job,user,submit_s,gpus,duration_s,limit_s,save_every_s,restart_s; the last three may be empty.
#             index.csv beside it has the columns slice,machines: its name without .csv, and the number of machines with 8 GPUs
#   schedule  job,start_s,end_s,machines, with one row for each run of a job. 2:0145 means the GPUs 0, 1, 4 and 5 of the machine 2
#
# Without the flag, trials make way as with queue.interrupt = true. BONFIRE_BIN may name a binary that is already built.
set -euo pipefail
[ -f "${1:-}" ] || { echo "usage: scripts/trace.sh SLICE [--no-interruptions]" >&2; exit 2; }
index="$(dirname "$1")/index.csv"
machines="$(awk -F, -v name="$(basename "$1" .csv)" '$1 == name { print $2 + 0 }' "$index")"
[ -n "$machines" ] || { echo "$index does not list $1" >&2; exit 2; }
if [ -z "${BONFIRE_BIN:-}" ]; then
  root="$(cd "$(dirname "$0")/.." && pwd)"
  (cd "$root" && cargo build --locked --package bonfire >&2)
  BONFIRE_BIN="${CARGO_TARGET_DIR:-$root/target}/debug/bonfire"
fi
exec "$BONFIRE_BIN" trace --machines "$machines" "$@"
