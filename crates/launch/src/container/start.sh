# Runs a program in its container. The first three arguments are a folder for the PYTHONPATH, and the HOME and the USER of the image, which
# may be empty. Lines that begin with # are removed before it runs.
export PYTHONPATH="${PYTHONPATH:+$PYTHONPATH:}$1"
# The program runs as the worker's user, who may be unable to write to the image's home folder. So it gets a new home, with links to the
# files in that one.
[ -z "$2$3" ] || (
  home=$2
  [ -n "$home" ] || [ ! -r /etc/passwd ] || while IFS=: read -r name _ id _ _ folder _; do
    case $3 in "$name" | "$id") home=${home:-$folder} ;; esac
  done </etc/passwd
  [ -d "$home" ] && [ "$home" != / ] || exit
  [ -r "$home" ] || echo "the worker's user may not read the home folder of the image, $home, so the program has an empty one" >&2
  for entry in "$home"/* "$home"/.[!.]*; do
    name=${entry##*/}
    # The worker's data folder may be mounted below it.
    case $HOME in "$entry"/*) continue ;; esac
    [ -e "$entry" ] && [ ! -e "$HOME/$name" ] || continue
    # Libraries add files to folders such as .cache. So these become real folders, with a link for each file.
    case $name in .*) cp -Rs "$entry" "$HOME/" ;; esac
    [ -e "$HOME/$name" ] || ln -s "$entry" "$HOME/"
  done 2>/dev/null
)
shift 3
exec "$@"
