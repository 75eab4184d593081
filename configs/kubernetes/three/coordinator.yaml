apiVersion: apps/v1
kind: StatefulSet
metadata: { name: bonfire }
spec:
  replicas: 3
  template:
    spec:
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { app: bonfire } }
      containers:
        - name: coordinator
          command:
            - bash
            - -c
            - |
              trap 'exit 0' TERM
              can_start() { [ "$HOSTNAME" = bonfire-0 ] || [ -s /secret/token ]; }
              can_start || echo "waiting for the secret bonfire-token: it is missing, or its key token is empty"
              until can_start; do sleep 2; done
              [ ! -s /secret/token ] || export BONFIRE_TOKEN_FILE=/secret/token
              # This file asks for one start with --anew, after the majority is lost.
              if rm /data/anew 2>/dev/null; then anew=--anew; fi
              exec bonfire coordinator --config /etc/bonfire/coordinator.toml $anew \
                --join bonfire-0.coordinators:7400,bonfire-1.coordinators:7400,bonfire-2.coordinators:7400
          # Port 7401 is open while a coordinator still waits for the others.
          startupProbe: { tcpSocket: { port: 7401 } }
          livenessProbe: { tcpSocket: { port: 7401 } }
          # In an upgrade, a new pod has no leader until a second one is replaced. With /readyz, a rolling update would never get there.
          readinessProbe: { httpGet: { path: /healthz } }
          volumeMounts: [{ name: token, mountPath: /secret }]
      volumes:
        - { name: token, secret: { secretName: bonfire-token, optional: true } }
