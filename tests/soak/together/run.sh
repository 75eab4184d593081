# Built-in models on three workers in network namespaces, also with kills.
# A worker is killed every BONFIRE_EVERY seconds (15). The weights must be those of one worker. Needs root.
use_binary
. tests/support/machines.sh
fleet 3

# The digest of the weights of each trial.
train() {
  local name="$1" count="$2"
  on_first "$bonfire" run configs/digits-cnn.yaml --quiet --set "resources.workers=$count" \
    --set train.virtual_shards=8 --set "train.epochs=${BONFIRE_EPOCHS:-9}" --set 'search.scheduler={kind: none}' >/dev/null
  for trial in $(seq 0 8); do
    on_first "$bonfire" checkpoint export "last/$trial" "$folder/$name-$trial.safetensors" >/dev/null
    sha256sum <"$folder/$name-$trial.safetensors"
  done
}

# Kills a worker with its executor, each time another one, and starts it again.
kill_often() {
  local at=1 kills=0
  while sleep "${BONFIRE_EVERY:-15}"; do
    [ ! -e "$folder/done" ] || break
    kill -9 $(pgrep -P "${workers[$at]}") "${workers[$at]}" 2>/dev/null || true
    kills=$((kills + 1))
    echo "$kills" >"$folder/kills"
    worker "$at"
    at=$((at % 3 + 1))
  done
}

began=$SECONDS
train one 1 >"$folder/one"
echo "one worker: $((SECONDS - began)) s"
began=$SECONDS
train three 3 >"$folder/three"
echo "three workers: $((SECONDS - began)) s"
began=$SECONDS
kill_often &
killer=$!
train killed 3 >"$folder/killed" || { cat "$folder"/*.log; exit 1; }
touch "$folder/done"
wait "$killer"
echo "three workers, $(cat "$folder/kills") kills: $((SECONDS - began)) s"
for name in three killed; do
  cmp "$folder/one" "$folder/$name" || { echo "$name: the weights differ" >&2; exit 1; }
done
echo "the same weights of $(wc -l <"$folder/one") trials"
