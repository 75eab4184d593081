# One coordinator, which starts workers as Jobs: kubectl apply -k configs/kubernetes/one
# docs/guides/kubernetes.md says how to set the image first.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: bonfire
resources: [namespace.yaml, role.yaml, coordinator.yaml]
configMapGenerator:
  - name: bonfire
    files: [coordinator.toml, cpu-worker.yaml, gpu-worker.yaml]
