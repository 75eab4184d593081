# Three coordinators: kubectl apply -k configs/kubernetes/three
# The second and the third wait for the secret bonfire-token, which docs/reference/clusters.md creates.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: bonfire
resources: [../one, disruptions.yaml]
patches: [{ path: coordinator.yaml }]
