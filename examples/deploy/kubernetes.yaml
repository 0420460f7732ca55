apiVersion: v1
kind: Service
metadata:
  name: rqlite
spec:
  clusterIP: None                  # a DNS name for each node: rqlite-0.rqlite, ...
  publishNotReadyAddresses: true   # the nodes find each other before they are ready
  selector: {app: rqlite}
  ports: [{name: http, port: 4001}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: rqlite
spec:
  serviceName: rqlite
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: rqlite}
  template:
    metadata:
      labels: {app: rqlite}
    spec:
      securityContext: {fsGroup: 1000}   # lets the container's user write to the volume
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - labelSelector: {matchLabels: {app: rqlite}}
              topologyKey: kubernetes.io/hostname
      containers:
        - name: rqlite
          image: rqlite/rqlite:10.11.2
          args:
            - -fk
            - -disco-mode=dns
            - -disco-config={"name":"rqlite"}
            - -bootstrap-expect=3
            - -join-interval=1s
            - -join-attempts=120
            - -write-queue-retry=3600   # retry queued writes for an hour without a leader
          ports: [{name: http, containerPort: 4001}]
          resources: {requests: {cpu: 300m}}
          readinessProbe:
            httpGet: {path: "/readyz?sync&timeout=2s", port: http}
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: "/readyz?noleader", port: http}
            initialDelaySeconds: 30
          volumeMounts: [{name: data, mountPath: /rqlite/file}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: rqlite
spec:
  maxUnavailable: 1                # maintenance stops one node at a time
  selector:
    matchLabels: {app: rqlite}
