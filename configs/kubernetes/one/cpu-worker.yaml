# The pod of a worker. The coordinator adds its command and its token.
apiVersion: v1
kind: Pod
metadata: { labels: { app: bonfire-worker } }
spec:
  automountServiceAccountToken: false
  enableServiceLinks: false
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
        limits: { cpu: "4", memory: 16Gi }
      securityContext:
        allowPrivilegeEscalation: false
        capabilities: { drop: [ALL] }
      volumeMounts:
        - { name: tmp, mountPath: /tmp }
        - { name: shared-memory, mountPath: /dev/shm }
  volumes:
    - { name: tmp, emptyDir: {} }
    - { name: shared-memory, emptyDir: { medium: Memory } }
