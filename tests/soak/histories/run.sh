# Random sequences of what users and operators do; a backup of a coordinator that hangs.
# The sequences run for BONFIRE_HISTORY_MINUTES from the seed BONFIRE_HISTORY_SEED, with one or three coordinators, with and without
# SeaweedFS; 0 minutes are three short sequences on moto. With a released binary in BONFIRE_RELEASED, every third sequence begins with that
# binary and is upgraded.
use_binary
export BONFIRE_HISTORY_MINUTES="${BONFIRE_HISTORY_MINUTES:-30}"
weed="$(bench/peers/install.sh weed)"
PATH="$PATH:${weed%/*}" pytest -s tests/{python,soak}/histories "$@"
