# The main process of a trial's container. Its arguments are a folder and the program. It runs until the executor closes the pipe
# `orders`, or dies. So the container stays while the child of an ended shell still saves, but it never outlives its worker. Signals, output
# and the exit status go through files in the folder, and not through the engine, which may hang:
#
#   orders  a pipe from the executor: one line with secrets, and then the names of signals for the program
#   output  a pipe with the program's stdout and stderr
#   notes   what has happened, one event per line; protocol/container.rs reads it
#
# It only needs /bin/sh. Its variables have a prefix, so that they do not overwrite those of the program. Lines that begin with # are
# removed before it runs.
bonfire_folder=$1
shift
# Descriptor 5 briefly holds both ends. Opening only one would block forever if the executor is gone.
exec 5<>"$bonfire_folder/orders" 3<"$bonfire_folder/orders" 5>&-
# The secrets come as shell commands through the pipe, so that `docker inspect` does not show them.
IFS= read -r bonfire_exports <&3 || exit 1
bonfire_newline='
'
exec 5<>"$bonfire_folder/output" 4>"$bonfire_folder/output" 5>&-
exec 6>&1 >>"$bonfire_folder/notes" </dev/null

# Podman sends the stop signal to all processes. So it is WINCH, which programs ignore, and the executor decides when they get SIGTERM.
trap 'echo stop' WINCH
# Without setsid, the program shares this process group. Its `kill 0` would then look like a stop from outside.
if bonfire_setsid=$(command -v setsid); then trap 'echo signal' HUP INT TERM; else trap : HUP INT TERM; fi
echo "launcher $$" || exit 1
exec 2>/dev/null
# In POSIX mode, bash prints no message when SIGTERM ends a command. The executor needs that message.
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
  # Shows the executor whether this shell prints such a message.
  /bin/sh -c 'kill -s TERM $$'
  bonfire_note_kills
  eval "$bonfire_exports"
  $bonfire_setsid /bin/sh -c 'echo "program $$"; exec "$@" >&4 2>&4 4>&-' sh "$@"
  bonfire_status=$?
  bonfire_note_kills
  # If the status cannot be written, as on a full disk, the executor must still see an end.
  echo "ended $bonfire_status" || kill -s KILL $$
}

# Sends a signal to the program, or with - as the second argument to its process group. Once the program has ended, nothing is sent,
# because another process may have its id.
bonfire_signal() {
  bonfire_program=
  while read -r bonfire_word bonfire_number; do
    case $bonfire_word in program) bonfire_program=$bonfire_number ;; ended) bonfire_program= ;; esac
  done <"$bonfire_folder/notes"
  [ -z "$bonfire_program" ] || kill "-$1" "$2$bonfire_program"
}

# Starts the program in the background. With &, it would inherit an ignored SIGINT. So the inner subshell kills the outer one instead,
# which lets this script continue. The : keeps the shell from running both in one process.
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
# A trapped signal interrupts `wait`, so it is repeated.
until wait; do :; done
# The engine kills the remaining processes when this script exits.
bonfire_signal KILL - || bonfire_signal KILL ''
exit 0
