# The main process of a trial's container. It runs its arguments, and ends when the executor closes the pipe `orders`, or dies. So the
# container outlasts a shell whose command still saves, but never its worker. Nothing passes through the engine, which may hang.
#
# It only needs /bin/sh. Its variables have a prefix, because they would replace those of the program. protocol/container.rs reads what
# it prints. Lines that begin with # are left out.
bonfire_folder=$1
shift
# Opening only one end of a pipe would wait forever if the executor is gone.
exec 5<>"$bonfire_folder/orders" 3<"$bonfire_folder/orders" 5>&-
# Commands that export the secrets, which the engine must not know.
IFS= read -r bonfire_exports <&3 || exit 1
bonfire_newline='
'
exec 5<>"$bonfire_folder/output" 4>"$bonfire_folder/output" 5>&-
exec 6>&1 >>"$bonfire_folder/notes" </dev/null

# The container's stop signal is WINCH, because Podman sends that to all processes, and programs ignore it.
trap 'echo stop' WINCH
# Without a group of its own, the program's `kill 0` arrives here, too.
if bonfire_setsid=$(command -v setsid); then trap 'echo stop' HUP INT TERM; else trap : HUP INT TERM; fi
echo "launcher $$" || exit 1
exec 2>/dev/null
# As sh, bash does not report SIGTERM.
[ -z "$BASH_VERSION" ] || set +o posix

bonfire_note_kills() {
  for bonfire_file in /sys/fs/cgroup/memory.events /sys/fs/cgroup/memory/memory.oom_control; do
    [ ! -r "$bonfire_file" ] || while read -r bonfire_word bonfire_number; do
      [ "$bonfire_word" != oom_kill ] || echo "oom_kill $bonfire_number"
    done <"$bonfire_file"
  done
}

bonfire_run() {
  trap : HUP INT TERM
  exec 2>&1 3<&- 6>&-
  /bin/sh -c 'kill -s TERM $$'
  bonfire_note_kills
  eval "$bonfire_exports"
  $bonfire_setsid /bin/sh -c 'echo "program $$"; exec "$@" >&4 2>&4 4>&-' sh "$@"
  bonfire_status=$?
  bonfire_note_kills
  echo "ended $bonfire_status" || kill -s KILL $$
}

# Sends a signal to the program, or with - as the second argument to its group. After its end, the id may be that of another process.
bonfire_signal() {
  bonfire_program=
  while read -r bonfire_word bonfire_number; do
    case $bonfire_word in program) bonfire_program=$bonfire_number ;; ended) bonfire_program= ;; esac
  done <"$bonfire_folder/notes"
  [ -z "$bonfire_program" ] || kill "-$1" "$2$bonfire_program"
}

# With &, the program would ignore SIGINT for good. So the subshell runs in the foreground of a parent, which it kills.
(
  read -r bonfire_parent bonfire_word </proc/self/stat
  (kill -s KILL "$bonfire_parent"; bonfire_run "$@")
  :
)
exec 4>&-
(
  trap '' HUP INT TERM
  while read -r bonfire_order <&3; do bonfire_signal "$bonfire_order" ''; done
) &
# Each trap interrupts the wait.
until wait; do :; done
# The engine kills the others.
bonfire_signal KILL - || bonfire_signal KILL ''
exit 0
