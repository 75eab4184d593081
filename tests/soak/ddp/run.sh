# DistributedDataParallel, Lightning and accelerate on two workers in network namespaces.
# The connections are encrypted. All ranks must end with the same weights. Needs root.
use_binary
use_torch
torch="$BONFIRE_TORCH"
. tests/support/machines.sh
fleet 2

cp examples/pytorch/distributed.py tests/soak/ddp/with_*.py "$folder"
for script in distributed with_lightning with_accelerate; do
  # Each worker starts one process, or two with torchrun.
  for ranks in 2 4; do
    launcher="$torch/bin/python"
    if [ "$ranks" = 4 ]; then launcher="$torch/bin/torchrun, --nproc-per-node=2"; fi
    cat >"$folder/spec.yaml" <<SPEC
kind: sweep
version: 1
name: ddp
command: [$launcher, $script.py]
files: [$script.py]
resources: { workers: 2 }
SPEC
    on_first "$bonfire" run "$folder/spec.yaml" --quiet >/dev/null || { cat "$folder"/*.log; exit 1; }
    on_first "$bonfire" trial logs last >"$folder/log"
    weights="$(grep -o "weights $ranks [0-9a-f]*" "$folder/log" || true)"
    if [ "$(wc -l <<<"$weights")" != "$ranks" ] || [ "$(sort -u <<<"$weights" | wc -l)" != 1 ]; then
      cat "$folder/log"
      echo "$script: the ranks have different weights" >&2
      exit 1
    fi
    echo "$script: $(head -1 <<<"$weights") on all ranks"
  done
done
