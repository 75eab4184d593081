# A real Jupyter answers through trial forward; a terminal job ends without its client.
# Coordinator, worker and client are in network namespaces of their own, with encryption. Needs root.
use_binary
jupyter="$CARGO_TARGET_DIR/jupyter"
[ -x "$jupyter/bin/jupyter-server" ] || { python3 -m venv "$jupyter" && "$jupyter/bin/pip" install --quiet 'jupyter-server==2.*' ipykernel; }
. tests/support/machines.sh
network 3
on_first "$bonfire" coordinator --listen 0.0.0.0 --data "$folder/fleet" >"$folder/coordinator.log" 2>&1 &
until [ -s "$folder/fleet/address" ]; do sleep 0.1; done
export BONFIRE_COORDINATOR=10.77.0.1:7400 BONFIRE_TOKEN_FILE="$folder/fleet/token"
on 2 "$bonfire" worker --shared "$folder" --data "$folder/worker" >"$folder/worker.log" 2>&1 &
client="$PWD/tests/soak/jobs/client.py"
cd "$folder" || exit
HOME="$folder" PATH="$jupyter/bin:$PATH" on 3 timeout 600 python3 "$client" "$bonfire"
