# Sourced: a fleet on machines that are network namespaces, with encryption. Needs root. Everything is removed when the script ends.
#
#   network N      N machines, 10.77.0.1 to 10.77.0.N
#   fleet N        these, with a coordinator on the first one, and a worker with one slot on each
#   worker N       starts the worker of machine N; its process id is in workers[N]
#   on N ...       runs a command on machine N
#   on_first ...   runs a command on the first machine
bonfire="$BONFIRE_BIN"
folder="$(mktemp -d)"
machine="bonfire-$$"
machines=0
workers=()

end() {
  local at process
  for at in $(seq 0 "$machines"); do
    while process="$(ip netns pids "$machine-$at")" && [ -n "$process" ]; do
      kill $process 2>/dev/null || true
      sleep 0.2
    done
  done
  for at in $(seq 0 "$machines"); do ip netns delete "$machine-$at" || true; done
  awk -v "folder=$folder/" 'index($2, folder) == 1 { print $2 }' /proc/mounts | xargs -r umount
  rm -rf "$folder"
}
trap end EXIT

on() {
  local at="$1"
  shift
  ip netns exec "$machine-$at" "$@"
}

on_first() {
  on 1 "$@"
}

worker() {
  ip netns exec "$machine-$1" "$bonfire" worker --slots 1 --data "$folder/worker-$1" >>"$folder/worker-$1.log" 2>&1 &
  workers[$1]=$!
  disown # it may be killed, which the shell would report
}

network() {
  machines="$1"
  # The switch between them is a namespace of its own.
  ip netns add "$machine-0"
  ip -n "$machine-0" link add switch type bridge
  ip -n "$machine-0" link set switch up
  for at in $(seq "$machines"); do
    ip netns add "$machine-$at"
    ip link add net0 netns "$machine-$at" type veth peer name "port$at" netns "$machine-0"
    ip -n "$machine-0" link set "port$at" master switch up
    ip -n "$machine-$at" address add "10.77.0.$at/24" dev net0
    ip -n "$machine-$at" link set net0 up
    ip -n "$machine-$at" link set lo up
  done
}

fleet() {
  network "$1"
  on_first "$bonfire" coordinator --listen 0.0.0.0 --data "$folder/fleet" >"$folder/coordinator.log" 2>&1 &
  until [ -s "$folder/fleet/token" ]; do sleep 0.1; done
  export BONFIRE_COORDINATOR=10.77.0.1:7400 BONFIRE_TOKEN_FILE="$folder/fleet/token"
  for at in $(seq "$machines"); do worker "$at"; done
}
