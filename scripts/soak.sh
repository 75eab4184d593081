#!/usr/bin/env bash
# Tests that take too long for scripts/test.sh:
#
#   kills (the default)  BONFIRE_KILLS random kill -9 of coordinator, worker and executor during a sweep; then simulations with one and
#          three coordinators, with the seeds in BONFIRE_SIM_SEEDS
#   takeovers  built-in models on two workers, while every BONFIRE_EVERY seconds (20) one of three coordinators in network namespaces is
#          killed, cut off or paused, or its disk is slow, full or lost. The weights must be those of an undisturbed run (needs root, strace)
#   imports  kills dataset updates from PostgreSQL, NATS and Kafka BONFIRE_IMPORT_KILLS times each (200), while new rows arrive
#   spark  Spark in local mode computes and joins features of BONFIRE_SPARK_ROWS orders (20,000,000), and a model trains on them. For a
#          sample, the rows must be those of bonfire's own join (needs Java 17)
#   store  the tests of object storage on each of BONFIRE_STORES (weed ceph): SeaweedFS, installed with micromamba, and Ceph, unpacked from
#          Debian's packages. With BONFIRE_STORE_KILLS kills (200) during uploads and deletions, and an outage of BONFIRE_STORE_OUTAGE
#          seconds (600). BONFIRE_BIN may name a binary that is already built
#   histories  random sequences of what users and operators do, for BONFIRE_HISTORY_MINUTES (30) from the seed BONFIRE_HISTORY_SEED, with
#          one or three coordinators, with and without SeaweedFS; 0 minutes are three short ones on moto. With a released binary in
#          BONFIRE_RELEASED, every third one begins with that and is upgraded. Also a backup of a coordinator that hangs.
#          BONFIRE_BIN may name a binary that is already built
#   scale  a fleet with the state of BONFIRE_SCALE_TB (200) terabytes of checkpoints replaces coordinators and is restored; a real checkpoint of
#          BONFIRE_SCALE_MIB (1,400); BONFIRE_KEEP_SEEDS (100) seeds of checkpoint.keep.trials. BONFIRE_RELEASED may name a released binary
#   by-hand  generated scripts, each by hand and as a trial with pauses, kills, rungs, limits and slow links: values, weights and files
#          must be the same. BONFIRE_BY_HAND_SEEDS (0..300) may also be a list, such as 7,31; BONFIRE_BY_HAND_AT_ONCE (10) run at a time.
#          With BONFIRE_CONTAINER_ENGINE, as below, the trials run in containers. BONFIRE_BIN may name a binary that is already built
#   engines  trials with BONFIRE_CONTAINER_ENGINE (podman, or docker), while containers and workers are stopped and killed, the engine hangs
#          and tags move. The engine gets a store of its own (needs root; installs Debian's packages). BONFIRE_BIN may name a built binary
#   functions  generated scripts and notebooks with `bonfire.tune`, on one machine and on a fleet: trials must equal direct calls, for the
#          seeds in BONFIRE_FUNCTION_SEEDS (0..60). Also PyTorch, Lightning, GPUs, `setup`, and a variable of BONFIRE_FUNCTION_MIB (4,096).
#          BONFIRE_BIN may name a binary that is already built
#   machines  for BONFIRE_MACHINES_MINUTES (10), jobs run on a fleet whose machines lose mounts and GPUs, and are drained, in an order
#          that follows from BONFIRE_MACHINES_SEED. All must complete. Also a driver that hangs. BONFIRE_BIN may name a binary that is already built
#   sharding  counts what the workers of a trial download, with BONFIRE_SHARDING_WORKERS (64) of them, and trains on sorted rows.
#          It imports BONFIRE_SHARDING_FILES small files (1,300,000), and measures the memory.
#          BONFIRE_RELEASED may name a released binary, whose sweeps must keep their weights; BONFIRE_BIN one that is already built
#   ddp    PyTorch's DistributedDataParallel, Lightning and accelerate on two workers in network namespaces (needs root)
#   programs  Lightning and transformers with and without callbacks, with kills, stops and forks; FSDP through the loss of a worker;
#          `trial stacks` on a rank that hangs, and the examples of
#          docs/reference/programs.md (needs huggingface.co). Here and for ddp, BONFIRE_TORCH may name an environment with tests/ddp/requirements.txt
#   tensorboard  the event files of PyTorch, Lightning and Keras, and those from BONFIRE_EVENT_SEEDS seeds (100), beside TensorBoard's reader
#   pretrained  docs/reference/pretrained.md with published networks, compared with timm, transformers and scikit-learn (needs huggingface.co, and
#          installs Debian's fortunes). BONFIRE_FASHION_MNIST may name a Parquet file with that data, to use in place of the photographs
#   judges  the figures and exports of each kind of model beside scikit-learn, LightGBM, ONNX Runtime and PyTorch, with BONFIRE_JUDGE_SEEDS seeds (50)
#   together  built-in models on three workers in network namespaces, also while a worker is killed every BONFIRE_EVERY seconds (15).
#          The weights must be those of one worker (needs root)
#   fleet  the commands of docs/reference/fleet.md and docs/reference/operating.md in network namespaces, with a firewall between two workers and a full disk
#          (needs root, iptables, curl)
#   slurm  pools and job scripts on a real Slurm in namespaces of its own (needs root; installs Debian's packages)
#   pods   builds the image, runs the Compose file, and follows the manual on a real Kubernetes node in namespaces of its own (needs root and
#          cgroups v1; installs Docker and Kubernetes). BONFIRE_BIN may name a binary that is already built
#   pools  the simulation of a pool with BONFIRE_SIM_WORKERS workers (1,000), and the share of their time that is idle
#   deployments  BONFIRE_SIM_SCHEDULES (2,000) simulated deployments that change, and as many that are retrained, while processes crash and messages are lost
#   gpu    built-in models with Vulkan, on a GPU or on the software driver of mesa-vulkan-drivers: the numbers, exact resume, two workers
#   cuda   built-in models with CUDA, against a stand-in for NVIDIA's driver: each kernel is compiled for five generations of GPUs
#   gpu-steps  the lints of that build, and a part of both; the workflow for GitHub runs this in a job of its own
#   torch  built-in models with LibTorch, from $LIBTORCH (see docs/reference/gpu.md)
#   arm    the binary for 64-bit ARM under qemu-user: the tests of the kernels, and a sweep with a resume (installs Debian's packages)
set -euo pipefail
cd "$(dirname "$0")/.."
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$PWD/target}"
built="${BONFIRE_BIN:-}"
export BONFIRE_BIN="$CARGO_TARGET_DIR/debug/bonfire"
export BONFIRE_TEST_SECONDS="${BONFIRE_TEST_SECONDS:-0}" # these tests take as long as their settings say
name="${1:-kills}"
shift || true

case "$name" in
arm) exec scripts/arm.sh "$@" ;;
gpu | cuda | gpu-steps)
  . scripts/gpu-build.sh
  pytest=(scripts/python.sh -m pytest --quiet)
  [ "$name" != cuda ] || exec "${pytest[@]}" tests/gpu/test_{cuda,shapes,memory,kept_kernels}.py "$@"
  [ "$name" != gpu-steps ] || long=(--skip gradients_in_f16 --skip convolutions_of_all_shapes --skip long_sums --skip tall_products)
  cargo test "${gpu_build[@]}" --test gpu -- ${long[@]+"${long[@]}"}
  [ "$name" != gpu ] || exec "${pytest[@]}" tests/gpu/test_vulkan.py tests/gpu/test_feed.py "$@"
  cargo clippy "${gpu_build[@]}" --all-targets -- -D warnings
  exec "${pytest[@]}" tests/gpu/test_cuda.py -k '80-mlp or not (compile_and or resumed or computes_nothing or long_sums)' "$@"
  ;;
esac

if [ "$name" = torch ]; then
  export CARGO_TARGET_DIR="$CARGO_TARGET_DIR/torch"
  # The same packages in both commands, so that the tensor crates are built once.
  torch_build=(--locked --workspace --features bonfire/torch)
  cargo test "${torch_build[@]}" --test torch
  cargo build "${torch_build[@]}" --bin bonfire
  folder="$(mktemp -d)"
  trap 'rm -rf "$folder"' EXIT
  "$CARGO_TARGET_DIR/debug/bonfire" run configs/digits-cnn.yaml --set train.engine=torch --data "$folder"
  exit
fi

if [ "$name" = store ]; then
  [ -n "$built" ] || cargo build --workspace --bins --tests --locked
  export BONFIRE_BIN="${built:-$BONFIRE_BIN}"
  export BONFIRE_STORE_KILLS="${BONFIRE_STORE_KILLS:-200}" BONFIRE_STORE_OUTAGE="${BONFIRE_STORE_OUTAGE:-600}"
  for store in ${BONFIRE_STORES:-weed ceph}; do
    program="$(bench/peers/install.sh "$store")"
    BONFIRE_STORE_KIND="$store" PATH="$PATH:${program%/*}" scripts/python.sh -m pytest tests/python/test_store.py "$@"
  done
  exit
fi

if [ "$name" = histories ]; then
  [ -n "$built" ] || cargo build --workspace --bins --tests --locked
  weed="$(bench/peers/install.sh weed)"
  export BONFIRE_BIN="${built:-$BONFIRE_BIN}" PATH="$PATH:${weed%/*}"
  export BONFIRE_HISTORY_MINUTES="${BONFIRE_HISTORY_MINUTES:-30}"
  exec scripts/python.sh -m pytest -s -o python_files='test_*.py soak_*.py' tests/histories "$@"
fi

if [ "$name" = by-hand ] || [ "$name" = engines ]; then
  [ -n "$built" ] || cargo build --workspace --bins --tests --locked
  [ "$name" != engines ] || export BONFIRE_CONTAINER_ENGINE="${BONFIRE_CONTAINER_ENGINE:-podman}"
  install() { apt-get update && apt-get install --yes --no-install-recommends "$@"; } >&2
  case "${BONFIRE_CONTAINER_ENGINE:-}" in
  podman) { command -v podman && command -v runc; } >/dev/null || install podman runc ;;
  docker) PATH="$PATH:/usr/sbin" command -v dockerd >/dev/null || install docker.io ;;
  esac
  export BONFIRE_BIN="${built:-$BONFIRE_BIN}" BONFIRE_BY_HAND_SEEDS="${BONFIRE_BY_HAND_SEEDS:-0..300}"
  exec scripts/python.sh -m pytest --quiet "tests/${name/-/_}" "$@"
fi

if [ "$name" = functions ]; then
  [ -n "$built" ] || cargo build --workspace --bins --tests --locked
  BONFIRE_TORCH="${BONFIRE_TORCH:-$(scripts/pytorch.sh)}"
  export BONFIRE_TORCH BONFIRE_BIN="${built:-$BONFIRE_BIN}" BONFIRE_FUNCTION_SEEDS="${BONFIRE_FUNCTION_SEEDS:-0..60}"
  exec scripts/python.sh -m pytest --quiet -o python_files='test_*.py soak_*.py' tests/functions "$@"
fi

if [ "$name" = machines ]; then
  [ -n "$built" ] || cargo build --workspace --bins --tests --locked
  export BONFIRE_BIN="${built:-$BONFIRE_BIN}" BONFIRE_MACHINES_MINUTES="${BONFIRE_MACHINES_MINUTES:-10}"
  exec scripts/python.sh -m pytest -s tests/python/test_sick_week.py tests/python/soak_driver.py "$@"
fi

if [ "$name" = sharding ]; then
  [ -n "$built" ] || cargo build --workspace --bins --tests --locked
  BONFIRE_TORCH="$(scripts/pytorch.sh)"
  export BONFIRE_TORCH BONFIRE_BIN="${built:-$BONFIRE_BIN}"
  exec scripts/python.sh -m pytest -s -o pythonpath=tests/python tests/sharding "$@"
fi

if [ "$name" = judges ]; then
  [ -n "$built" ] || cargo build --workspace --bins --tests --locked
  BONFIRE_TORCH="$(scripts/pytorch.sh)"
  export BONFIRE_TORCH BONFIRE_BIN="${built:-$BONFIRE_BIN}" BONFIRE_JUDGE_SEEDS="${BONFIRE_JUDGE_SEEDS:-50}"
  exec scripts/python.sh -m pytest --quiet tests/python/test_{judges,untidy_tables}.py "$@"
fi

if [ "$name" = pretrained ]; then
  [ -n "$built" ] || cargo build --workspace --bins --tests --locked
  bench/peers/install.sh fortunes >/dev/null
  export BONFIRE_BIN="${built:-$BONFIRE_BIN}" BONFIRE_PYTHON=tests/pretrained
  exec scripts/python.sh -m pytest -s tests/pretrained "$@"
fi

if [ "$name" = pods ]; then
  [ -n "$built" ] || cargo build --workspace --bins --tests --locked
  for program in dockerd containerd runc busybox iptables ip curl /usr/lib/cni/bridge; do
    command -v "$program" >/dev/null || { apt-get update && apt-get install --yes --no-upgrade --no-install-recommends \
      docker.io containerd runc busybox-static iptables iproute2 curl containernetworking-plugins; } >&2
  done
  tools="$CARGO_TARGET_DIR/pods"
  [ -d "$tools/bin" ] || micromamba create --quiet --yes --prefix "$tools" --channel conda-forge \
    kubernetes-{server,node,client}=1.34 etcd coredns docker-compose docker-buildx=0.17 >&2
  BONFIRE_TORCH="$(scripts/pytorch.sh)"
  BONFIRE_BASE="${BONFIRE_BASE:-$(scripts/base-image.sh kubectl)}"
  export BONFIRE_TORCH BONFIRE_BASE BONFIRE_BIN="${built:-$BONFIRE_BIN}" PATH="$PATH:$tools/bin"
  exec scripts/python.sh -m pytest -s tests/clusters/test_pods.py "$@"
fi

# The same packages as in scripts/test.sh. With others, Cargo would enable other features and build the tensor crates again.
cargo build --workspace --bins --tests --locked
case "$name" in
kills)
  export BONFIRE_KILLS="${BONFIRE_KILLS:-200}" BONFIRE_SIM_SEEDS="${BONFIRE_SIM_SEEDS:-1000..11000}"
  exec cargo nextest run --workspace --locked --no-capture -E 'binary(processes) & test(kills) or test(break_no_invariant)' "$@"
  ;;
imports)
  export BONFIRE_IMPORT_KILLS="${BONFIRE_IMPORT_KILLS:-200}"
  exec scripts/python.sh -m pytest tests/python/test_incremental.py tests/python/test_streams.py "$@"
  ;;
scale)
  export BONFIRE_SCALE_TB="${BONFIRE_SCALE_TB:-200}" BONFIRE_SCALE_MIB="${BONFIRE_SCALE_MIB:-1400}" BONFIRE_KEEP_SEEDS="${BONFIRE_KEEP_SEEDS:-100}"
  cargo nextest run --workspace --locked outranked::
  exec scripts/python.sh -m pytest -s tests/python/test_scale.py "$@"
  ;;
spark) BONFIRE_PYTHON=tests/spark exec scripts/python.sh -m pytest -s tests/spark "$@" ;;
ddp | programs)
  BONFIRE_TORCH="$(scripts/pytorch.sh)"
  export BONFIRE_TORCH
  [ "$name" != ddp ] || exec scripts/ddp.sh
  exec scripts/python.sh -m pytest tests/ddp/test_{programs,checkpoints}.py tests/python/test_scripts.py "$@"
  ;;
tensorboard)
  BONFIRE_TORCH="$(scripts/pytorch.sh)"
  export BONFIRE_TORCH BONFIRE_EVENT_SEEDS="${BONFIRE_EVENT_SEEDS:-100}"
  exec scripts/python.sh -m pytest tests/event_files tests/python/test_tensorboard.py "$@"
  ;;
pools)
  export BONFIRE_SIM_WORKERS="${BONFIRE_SIM_WORKERS:-1000}"
  exec cargo nextest run --workspace --locked --no-capture workers_are_hardly_idle "$@"
  ;;
deployments)
  export BONFIRE_SIM_SCHEDULES="${BONFIRE_SIM_SCHEDULES:-2000}"
  exec cargo nextest run --workspace --locked --no-capture deployments_survive retrainings_survive "$@"
  ;;
slurm)
  [ -x /usr/sbin/slurmdbd ] ||
    { apt-get update && apt-get install --yes --no-install-recommends slurmctld slurmd slurmdbd slurm-client munge iproute2 mariadb-server; } >&2
  scripts/python.sh -c '' # installs the packages, because the cluster has no network
  folder="$(mktemp -d)"
  trap 'tests/clusters/slurm.sh down "$folder"; rm -rf "$folder"' EXIT
  tests/clusters/slurm.sh up "$folder"
  tests/clusters/slurm.sh run "$folder" scripts/python.sh -m pytest -s tests/clusters/test_slurm.py "$@"
  ;;
together | takeovers | fleet) exec "scripts/$name.sh" ;;
*)
  echo "unknown: $name; see the top of $0" >&2
  exit 2
  ;;
esac
