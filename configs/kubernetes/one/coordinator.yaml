apiVersion: v1
kind: Service
metadata: { name: bonfire }
spec:
  selector: { app: bonfire }
  ports: [{ name: fleet, port: 7400 }]
---
# Gives each coordinator a name, also before it is ready.
apiVersion: v1
kind: Service
metadata: { name: coordinators }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: bonfire }
  ports: [{ name: fleet, port: 7400 }, { name: peers, port: 7401 }]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: bonfire }
spec:
  serviceName: coordinators
  replicas: 1
  podManagementPolicy: Parallel
  selector: { matchLabels: { app: bonfire } }
  template:
    metadata: { labels: { app: bonfire } }
    spec:
      serviceAccountName: bonfire
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: coordinator
          image: bonfire:0.7.0
          command: [bonfire, coordinator, --config, /etc/bonfire/coordinator.toml]
          env: [{ name: HOME, value: /tmp }] # for the cache of kubectl
          ports: [{ containerPort: 7400 }]
          resources: { requests: { cpu: "1", memory: 1Gi } }
          startupProbe: { tcpSocket: { port: 7400 }, periodSeconds: 2, failureThreshold: 300 }
          livenessProbe: { tcpSocket: { port: 7400 }, timeoutSeconds: 5 }
          readinessProbe: { httpGet: { path: /readyz, port: 7400, scheme: HTTPS }, periodSeconds: 2, timeoutSeconds: 5 }
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: config, mountPath: /etc/bonfire }
      volumes:
        - { name: config, configMap: { name: bonfire } }
  # Needs a default storage class, or a storageClassName here.
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 100Gi } } }
