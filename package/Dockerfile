# bonfire, and Python for your own programs. scripts/image.sh builds it.
FROM python:3.13-slim-trixie
# For pools of workers on Kubernetes.
RUN apt-get update && apt-get install --yes --no-install-recommends kubectl && rm -rf /var/lib/apt/lists/*
# The user of the pods and of the Compose file; PyTorch needs its name. The default stays root, so that your own image can install packages.
RUN useradd --uid 10001 --create-home bonfire && install -d -o bonfire -g bonfire /data
ARG WHEEL
# The extra has NVRTC, for built-in models on GPUs.
RUN --mount=type=bind,target=/dist pip install --no-cache-dir "/dist/${WHEEL}[cuda]"
# GKE mounts NVIDIA's driver in /usr/local/nvidia.
ENV PATH=$PATH:/usr/local/nvidia/bin LD_LIBRARY_PATH=/usr/local/nvidia/lib64 NVIDIA_DRIVER_CAPABILITIES=compute,utility
CMD ["bonfire", "--help"]
