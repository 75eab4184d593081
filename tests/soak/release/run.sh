# The soaks that a release needs. Run it again after an interruption or a failure: what has passed on the same code is not repeated.
# BONFIRE_SOAKS names other soaks. A soak that fails does not stop the later ones. Needs root and `ip`.
[ $# = 0 ] || { echo "release takes no arguments; BONFIRE_SOAKS chooses its soaks" >&2 && exit 2; }

# The commit, the uncommitted changes and the settings of the soaks decide whether an earlier result still holds.
describe_code() {
  git rev-parse HEAD
  git diff --binary HEAD
  git ls-files -z --others --exclude-standard | xargs --null --no-run-if-empty sha256sum
  env | grep -E '^(BONFIRE|PROPTEST)_' | grep -v '^BONFIRE_SOAK' | sort
}
BONFIRE_SOAK_RECORD="$CARGO_TARGET_DIR/soaks/$(describe_code | sha256sum | cut -c 1-16)"
export BONFIRE_SOAK_RECORD
mkdir -p "$BONFIRE_SOAK_RECORD"
trap 'exit 130' INT # otherwise Ctrl-C would only end the current soak

failed=()
for name in ${BONFIRE_SOAKS:-slow features upgrade seeds tables outages burn kills cuda burn-cuda}; do
  echo "== $name"
  once "$name" scripts/soak.sh "$name" || failed+=("$name")
done
[ ${#failed[@]} = 0 ] || { echo "failed: ${failed[*]}" >&2 && exit 1; }
echo "all soaks have passed"
