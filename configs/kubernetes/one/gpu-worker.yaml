# The pod of a worker with a GPU. The coordinator adds its command and its token.
# A pod cannot set its limit of locked memory. For NCCL on InfiniBand, give the nodes' container runtime LimitMEMLOCK=infinity.
apiVersion: v1
kind: Pod
metadata: { labels: { app: bonfire-worker } }
spec:
  automountServiceAccountToken: false
  enableServiceLinks: false
  tolerations: [{ key: nvidia.com/gpu, operator: Exists, effect: NoSchedule }]
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    seccompProfile: { type: RuntimeDefault }
  containers:
    - name: worker
      image: bonfire:0.7.0
      env: [{ name: HOME, value: /tmp }, { name: USER, value: bonfire }] # PyTorch needs a name, also if the image has none
      resources:
        requests: { ephemeral-storage: 20Gi } # the cache may grow to this; add what your trials write
        limits: { cpu: "4", memory: 16Gi, nvidia.com/gpu: 1 }
      securityContext:
        allowPrivilegeEscalation: false
        capabilities: { drop: [ALL] }
      volumeMounts:
        - { name: tmp, mountPath: /tmp }
        - { name: shared-memory, mountPath: /dev/shm }
  volumes:
    - { name: tmp, emptyDir: {} }
    - { name: shared-memory, emptyDir: { medium: Memory } }
