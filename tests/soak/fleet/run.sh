# The manual's commands for fleets, in network namespaces.
# The pages are docs/reference/fleet.md and operating.md. There is a firewall between two workers, and a full disk. Needs root, iptables and
# curl.
use_binary
repository="$PWD"
unset BONFIRE_COORDINATOR BONFIRE_TOKEN BONFIRE_TOKEN_FILE BONFIRE_LOG {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
. tests/support/machines.sh
network 4
cd "$folder" || exit
mkdir bin
ln -s "$bonfire" bin/bonfire
PATH="$folder/bin:$PATH"
declare -A number=([first]=1 [second]=2 [third]=3 [fourth]=4) process=()
echo "127.0.0.1 localhost" >hosts
for name in "${!number[@]}"; do
  mkdir "$name"
  echo "10.77.0.${number[$name]} $name" >>hosts
done

# Replaces this shell by a command line on a machine, which has its own name and working directory.
become() { # MACHINE LINE
  exec ip netns exec "$machine-${number[$1]}" unshare --uts --mount \
    bash -ec "hostname $1; mount --bind '$folder/hosts' /etc/hosts; cd '$folder/$1'; $2"
}

at() { (become "$@"); }

start() { # NAME MACHINE LINE
  become "$2" "exec env $3" >"$1.log" 2>&1 &
  process[$1]=$!
  disown # it may be killed, which the shell would report
}

stop() { # NAME [SIGNAL]
  kill "-${2:-TERM}" "${process[$1]}"
  within 130 test ! -e "/proc/${process[$1]}"
}

within() { # SECONDS COMMAND...
  local until=$((SECONDS + $1))
  shift
  until "$@" >last.out 2>&1; do
    if [ "$SECONDS" -ge "$until" ]; then
      tail -n 15 ./*.log last.out
      echo "failed: $*" >&2
      exit 1
    fi
    sleep 0.5
  done
}

# A command of the user, on the fourth machine.
user() { at fourth "BONFIRE_COORDINATOR=$addresses BONFIRE_TOKEN_FILE=fleet.token bonfire $*"; }

shows() { # COUNT PATTERN ARGUMENTS...: at least that many lines of the command's output match
  user "${@:3}" | tee /dev/stderr >shown.out && [ "$(grep -c -e "$2" shown.out)" -ge "$1" ]
}

lacks() { user "${@:2}" >shown.out && ! grep -e "$1" shown.out; }

saved_step() { user checkpoint list last -o json | awk -F '[:,]' '/"step"/ && $2 + 0 > step { step = $2 + 0 } END { print step + 0 }'; }

has_saved_after() { [ "$(saved_step)" -gt "$1" ]; }

trains() { # Waits for two more checkpoints of the last sweep, because the first may be an old one that was on its way.
  for _ in 1 2; do within 60 has_saved_after "$(saved_step)"; done
}

cat >fourth/digits.yaml <<EOF
kind: sweep
version: 1
name: digits
data: { dataset: $repository/configs/data/digits.csv, label: label }
task: classification
model: { kind: mlp, hidden: [32] }
train: { epochs: 2 }
checkpoint: { every: 1 epoch }
EOF
endless="digits.yaml --set train.epochs=100000"

echo "a coordinator that listens only on its own machine"
addresses=first:7400
start coordinator first "bonfire coordinator"
within 30 grep -q '^join' coordinator.log
cp first/bonfire-data/token fourth/fleet.token
start early fourth "bonfire worker --coordinator first:7400 --token-file fleet.token"
within 30 grep -q -e '--listen 0.0.0.0' early.log
stop early
stop coordinator

echo "workers join with the printed line"
start coordinator first "bonfire coordinator --listen 0.0.0.0"
within 30 grep -q '^join' coordinator.log
cp first/bonfire-data/token fourth/fleet.token
join="$(sed -n 's/^join *//p' coordinator.log)"
mkdir third/bonfire-data
mount -t tmpfs -o size=32m tmpfs third/bonfire-data
for name in second third; do start "$name" "$name" "$join --name $name --slots 1 --ports 7500-7599"; done
within 30 shows 2 ready fleet list
within 0 eval '! grep -a "[0-9a-f]\{64\}" "/proc/${process[second]}/cmdline"'
within 0 user run digits.yaml

echo "a firewall between the workers"
for name in second third; do at "$name" "iptables -A INPUT ! -s 10.77.0.1 ! -i lo -p tcp --syn -j DROP"; done
within 0 user sweep submit "$endless" --set resources.workers=2
within 30 shows 1 '10.77.0.[23]:75.*--ports' trial why last/0
within 5 shows 1 '10.77.0.[23]:75' sweep show last
within 5 grep -q 'cannot connect to the worker at.*7500-7599' second.log third.log
for name in second third; do at "$name" "iptables -I INPUT -p tcp --dport 7500:7599 -j ACCEPT"; done
trains
within 5 lacks '10.77.0.[23]:75' trial why last/0

echo "a firewall that cuts a running trial"
at second "iptables -I INPUT -s 10.77.0.3 -j DROP"
within 30 shows 1 '10.77.0.[23]:75' trial why last/0
at second "iptables -D INPUT -s 10.77.0.3 -j DROP"
trains
within 0 user sweep cancel last
for name in second third; do at "$name" "iptables -F INPUT"; done

echo "draining, and a full disk"
within 0 user fleet drain second --wait
within 0 user sweep submit "$endless"
trains
fill() { cat /dev/zero >>third/bonfire-data/filler || true; } # also the space that the worker frees
within 30 eval 'fill; shows 1 "disk of worker third" trial why last/0'
within 5 grep -q 'free some space' third.log
within 0 user fleet resume second
within 30 eval 'fill; shows 1 "runs on second" trial why last/0'
rm third/bonfire-data/filler
within 30 shows 2 ready fleet list
within 0 user fleet drain second --wait
within 30 shows 1 "runs on third" trial why last/0
within 0 user sweep cancel last

echo "a lost worker"
stop second KILL
within 30 shows 1 'second.* lost' fleet list

echo "HTTPS, tokens and backups"
within 0 at first "bonfire fleet ca ../fourth/bonfire.pem --data bonfire-data"
https() { at fourth "curl --fail -sS -m 20 --cacert bonfire.pem -H \"Authorization: Bearer \$(cat fleet.token)\" https://$1:7400/v1/fleet"; }
within 0 https first
within 0 at first "bonfire token create ann --role user --expires 30d; bonfire token list; bonfire token revoke ann"
within 0 at first "bonfire coordinator backup fleet.backup --data bonfire-data; bonfire coordinator restore fleet.backup --data restored"
within 0 at first "bonfire sweep list --data restored | grep digits"
within 0 at first "bonfire token rotate"
within 5 eval '! user fleet list'
cp first/bonfire-data/token fourth/fleet.token
within 5 shows 1 'third.* ready' fleet list
stop third
umount third/bonfire-data
stop coordinator

echo "from one coordinator to three"
addresses=first:7400,second:7400,third:7400
coordinator() { # MACHINE [FLAGS]
  start "$1" "$1" "bonfire coordinator --listen 0.0.0.0 --join $addresses ${2:-}"
}
all_run() { lacks away fleet status && shows "$1" ':7400' fleet status; }
leader() { user fleet status | awk '$3 == "leader" { sub(/:.*/, "", $2); print $2 }'; }
token="--token-file ../fourth/fleet.token"
rm -rf {second,third}/bonfire-data
coordinator first
coordinator second "$token"
coordinator third "$token"
within 60 all_run 3
start worker fourth "${join/first:7400/$addresses} --slots 1"
within 0 shows 3 digits sweep list
within 0 user sweep submit "$endless"
trains
for name in first second third; do within 0 https "$name"; done

echo "a new token for all coordinators"
within 0 at second "bonfire token rotate --data bonfire-data"
cp second/bonfire-data/token fourth/fleet.token
for name in first third; do within 30 cmp fourth/fleet.token "$name/bonfire-data/token"; done
within 60 all_run 3
trains

echo "the leader stops, and the next one loses its disk"
lost="$(leader)"
stop "$lost" KILL
within 30 shows 1 away fleet status
trains
coordinator "$lost"
within 60 all_run 3
lost="$(leader)"
stop "$lost" KILL
rm -rf "$lost/bonfire-data"
coordinator "$lost" "$token"
within 60 grep -q '^join' "$lost.log"
within 60 all_run 3
trains

echo "a coordinator leaves, and the majority is lost"
within 0 user fleet leave third:7400
within 30 test ! -e "/proc/${process[third]}"
addresses=first:7400,second:7400
within 30 all_run 2
last="$(leader)"
stop first KILL
stop second KILL
start "$last" "$last" "bonfire coordinator --listen 0.0.0.0 --join $last:7400 --anew"
within 60 all_run 1
trains
within 0 user sweep cancel last
stop worker
stop "$last"

echo "the commands of the units for systemd, with the files of configs/"
mkdir etc
cp "$repository"/configs/{coordinator,worker}.toml etc
unit() { sed -n "/^ExecStart=/ { s|.*/usr/local/bin/||; s|/etc/bonfire|$folder/etc|; s|/var/lib/||; p }" "$repository/configs/bonfire-$1.service"; }
start coordinator first "$(unit coordinator)"
within 30 grep -q '^join' coordinator.log
cp first/bonfire/worker-token etc/token
start worker first "$(unit worker)"
within 30 at first "bonfire fleet list --data bonfire | grep ready"
echo "everything works as described"
