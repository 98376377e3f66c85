# Three machines of a pool as three pods on three nodes. README.md shows how each gets its data directory.
apiVersion: v1
kind: Namespace
metadata:
  name: mhsm
---
# The names of the machines: hsm-0.hsm.mhsm.svc and so on. They resolve while a pod is not ready,
# so peers and officers reach a partition that is locked or not activated.
apiVersion: v1
kind: Service
metadata:
  name: hsm
  namespace: mhsm
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: hsm}
  ports:
    - {name: grpc, port: 7300}
    - {name: rest, port: 7307}
    - {name: sign-in, port: 7308}
---
# One name for REST clients. It resolves to serving partitions only.
apiVersion: v1
kind: Service
metadata:
  name: hsm-clients
  namespace: mhsm
spec:
  selector: {app: hsm}
  ports:
    - {name: rest, port: 7307}
    - {name: sign-in, port: 7308}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: hsm
  namespace: mhsm
spec:
  minAvailable: 2
  selector:
    matchLabels: {app: hsm}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: hsm
  namespace: mhsm
spec:
  serviceName: hsm
  replicas: 3
  podManagementPolicy: Parallel
  # A rolling update ignores the disruption budget, and stops a pod while another is down. README.md shows how
  # to update by evicting the pods. The null removes the default from an existing StatefulSet.
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  selector:
    matchLabels: {app: hsm}
  template:
    metadata:
      labels: {app: hsm}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 40
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: hsm}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: receive
          image: mhsm-pool-simulator:local
          imagePullPolicy: IfNotPresent
          command: ["sh", "-c", "until [ -f /var/lib/mhsm/received ]; do sleep 1; done"]
          securityContext: &closed
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: &volumes
            - {name: data, mountPath: /var/lib/mhsm}
            - {name: temporary, mountPath: /tmp}
      containers:
        - name: machine
          image: mhsm-pool-simulator:local
          imagePullPolicy: IfNotPresent
          env: [{name: MHSM_DATA_DIR, value: /var/lib/mhsm/pool}] # for kubectl exec
          securityContext: *closed
          volumeMounts: *volumes
          # Ready means that the partition serves keys. There is no liveness probe: a restart does not unlock it.
          readinessProbe:
            exec:
              command: ["python", "-P", "-m", "hsm_pool.node.readiness", "--data-dir", "/var/lib/mhsm/pool"]
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          resources:
            requests: {cpu: "1", memory: 1Gi}
            limits: {memory: 3Gi}
      volumes:
        - name: temporary
          emptyDir: {}
  # Immutable: "kubectl apply" fails for an existing StatefulSet if anything below changes.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOncePod]
        resources:
          requests: {storage: 8Gi}
