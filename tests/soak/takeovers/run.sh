# Built-in models on two workers, while the leader of three coordinators fails.
# Every BONFIRE_EVERY seconds (20), the leader is killed, cut off or paused, or its disk is slow, full or lost. The weights must be those of
# an undisturbed run. Needs root and strace.
use_binary
. tests/support/machines.sh
network 5
coordinators=()
export BONFIRE_COORDINATOR=10.77.0.1:7400,10.77.0.2:7400,10.77.0.3:7400 BONFIRE_TOKEN_FILE="$folder/token"

coordinator() { # MACHINE
  local token=()
  mkdir -p "$folder/fleet-$1"
  mountpoint -q "$folder/fleet-$1" || mount -t tmpfs -o size=512m tmpfs "$folder/fleet-$1"
  [ ! -s "$BONFIRE_TOKEN_FILE" ] || token=(--token-file "$BONFIRE_TOKEN_FILE")
  env -u BONFIRE_TOKEN_FILE ip netns exec "$machine-$1" "$bonfire" coordinator --listen 0.0.0.0 --join "$BONFIRE_COORDINATOR" \
    --data "$folder/fleet-$1" "${token[@]}" >>"$folder/coordinator-$1.log" 2>&1 &
  coordinators[$1]=$!
  disown # it is killed, which the shell would report
}

status() {
  on 4 "$bonfire" fleet status
}

# The digest of the weights of each trial.
train() {
  on 4 "$bonfire" run configs/digits-cnn.yaml --quiet --set "train.epochs=${BONFIRE_EPOCHS:-30}" --set 'search.scheduler={kind: none}' >/dev/null
  for trial in $(seq 0 8); do
    on 4 "$bonfire" checkpoint export "last/$trial" "$folder/$trial.safetensors" >/dev/null
    sha256sum <"$folder/$trial.safetensors"
  done
}

fault() { # KIND MACHINE
  echo "$1 $2"
  case "$1" in
  kill | disk)
    kill -9 "${coordinators[$2]}"
    [ "$1" = kill ] || umount "$folder/fleet-$2"
    sleep 1
    coordinator "$2"
    ;;
  pause)
    kill -STOP "${coordinators[$2]}"
    sleep 6
    kill -CONT "${coordinators[$2]}"
    ;;
  slow)
    timeout 6 strace -f -qq -o /dev/null -e inject=fsync,fdatasync:delay_enter=300000 -p "${coordinators[$2]}" || true
    ;;
  full)
    cat /dev/zero >"$folder/fleet-$2/filler" 2>/dev/null || true
    sleep 12
    rm "$folder/fleet-$2/filler"
    ;;
  cut)
    ip -n "$machine-0" link set "port$2" down
    sleep 6
    ip -n "$machine-0" link set "port$2" up
    ;;
  esac
}

faults() {
  local kinds=(kill cut pause disk slow full) count=0 leader
  while sleep "${BONFIRE_EVERY:-20}"; do
    [ ! -e "$folder/done" ] || break
    leader="$(status | awk '$3 == "leader" { split($2, part, /[.:]/); print part[4] }')"
    fault "${kinds[$((count % 6))]}" "$leader"
    count=$((count + 1))
    until ! status | grep -q away; do sleep 0.5; done
  done
}

coordinator 1
until [ -s "$folder/fleet-1/token" ]; do sleep 0.1; done
cp "$folder/fleet-1/token" "$BONFIRE_TOKEN_FILE"
coordinator 2
coordinator 3
worker 4
worker 5
began=$SECONDS
train >"$folder/calm"
echo "undisturbed: $((SECONDS - began)) s"
began=$SECONDS
faults &
faults=$!
train >"$folder/disturbed" || { tail -n 30 "$folder"/*.log; exit 1; }
touch "$folder/done"
wait "$faults"
echo "with faults: $((SECONDS - began)) s"
cmp "$folder/calm" "$folder/disturbed" || { echo "the weights differ" >&2; exit 1; }
echo "the same weights of $(wc -l <"$folder/calm") trials"
