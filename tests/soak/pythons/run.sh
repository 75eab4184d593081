# The core of the Python tests on the oldest and the newest Python that bonfire supports. Needs `micromamba`, which installs each Python.
# BONFIRE_PYTHONS chooses among these versions:
#   3.15  the newest. The tests, their scripts and the trials run on 3.15. Two files are left out, see below.
#   3.9   the oldest for the module. Most tests need 3.11, so they run as usual, and their scripts, notebooks and trials run on 3.9.
#   3.8   the oldest for the hook. Only the scripts of the hook's tests and of a rehearsal run on 3.8.
use_binary
hook=(tests/python/programs/test_steps.py
  tests/python/programs/test_init.py::test_the_spec_of_one_run_passes_the_rehearsal_and_a_wrong_one_does_not)
tune=tests/python/functions/test_functions.py
# These tests call `tune` themselves, and a trial needs the Python of its caller.
direct=tests/python/functions/test_direct.py
usual="$(scripts/python.sh -c 'import sys; print(sys.executable)')"

core_without() { grep -vE "^#|$1" tests/python/core.txt; }

# Puts this version first on PATH, with the packages of requirements.txt.
use_python() { # VERSION
  local home="$CARGO_TARGET_DIR/pythons/$1" python
  [ -x "$home/base/bin/python3" ] || micromamba create --quiet --yes --prefix "$home/base" --channel conda-forge "python=$1" >&2
  python="$(PATH="$home/base/bin:$PATH" CARGO_TARGET_DIR="$home" BONFIRE_PYTHON=tests/soak/pythons \
    scripts/python.sh -c 'import sys; print(sys.executable)')"
  PATH="${python%/*}:$PATH"
}

with_older_scripts() { "$usual" -m pytest --quiet -m 'not soak and not released' -p soak.pythons.older_python "$@"; }

status=0
for version in ${BONFIRE_PYTHONS:-3.15 3.9 3.8}; do
  use_python "$version"
  echo "== $(python3 --version)"
  case "$version" in
  3.15)
    # These two files import onnxruntime, which has no wheel for 3.15.
    mapfile -t core < <(core_without 'test_meaning.py|test_weights.py')
    python3 -m pytest --quiet -m 'not soak and not released' "${core[@]}" "${hook[@]}" "$tune" \
      tests/python/functions/test_tune.py tests/soak/pythons \
      --deselect python/functions/test_tune.py::test_captured_tensors_on_two_workers "$@" || status=1 # that test needs PyTorch
    ;;
  3.9)
    mapfile -t core < <(core_without "$direct")
    with_older_scripts "${core[@]}" "${hook[@]}" "$tune" "$@" || status=1
    # The settings of the tests and conftest.py need a newer Python. The arguments are not passed, since they may be for xdist.
    python3 -m pytest --quiet --noconftest --override-ini pythonpath=. "$direct" || status=1
    ;;
  3.8) with_older_scripts "${hook[@]}" "$@" || status=1 ;;
  *) echo "BONFIRE_PYTHONS has $version; choose among 3.15, 3.9 and 3.8" >&2 && exit 2 ;;
  esac
done
exit "$status"
