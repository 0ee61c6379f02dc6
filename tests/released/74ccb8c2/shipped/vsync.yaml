# Three nodes for Kubernetes 1.29 or later. See docs/kubernetes.md for instructions.
apiVersion: v1
kind: ConfigMap
metadata:
  name: vsync
data:
  vsyncd.toml: |
    [cluster]
    name = "kubernetes"
    key = "/etc/vsync-keys/cluster.key"

    # Each node is named after its pod. The name may still resolve to a previous address, so listen on all addresses.
    [node]
    listen = "0.0.0.0:7410"

    # How long locks stay valid while their programs move to another node.
    [timing]
    keep_ms = 10000

    [locks]
    answer = "stable"

    # For programs in other pods.
    [remote]
    listen = "0.0.0.0:7412"
    keys = "/etc/vsync-keys/clients.keys"

    [[nodes]]
    id = 1
    name = "vsync-0"
    address = "vsync-0.vsync:7410"

    [[nodes]]
    id = 2
    name = "vsync-1"
    address = "vsync-1.vsync:7410"

    [[nodes]]
    id = 3
    name = "vsync-2"
    address = "vsync-2.vsync:7410"
---
apiVersion: v1
kind: Service
metadata:
  name: vsync
spec:
  clusterIP: None
  publishNotReadyAddresses: true  # nodes must find each other before any is ready
  selector: {app.kubernetes.io/name: vsync}
  ports:
    - {name: ring, port: 7410, targetPort: ring}
    - {name: ring-direct, port: 7410, protocol: UDP, targetPort: ring-direct}
    - {name: clients, port: 7412, targetPort: clients}
    - {name: metrics, port: 9405}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: vsync
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: IfHealthyBudget  # a node that is not ready may still vote
  selector:
    matchLabels: {app.kubernetes.io/name: vsync}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: vsync
spec:
  serviceName: vsync
  replicas: 3  # must match the number of [[nodes]]
  podManagementPolicy: Parallel  # the first pod alone would never be ready
  updateStrategy:  # a rolling update would delete a pod while another is not ready: use rollout.sh
    type: OnDelete
    rollingUpdate: null  # removes the default value from an existing StatefulSet
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: vsync}
  template:
    metadata:
      labels: {app.kubernetes.io/name: vsync}
    spec:
      terminationGracePeriodSeconds: 120  # time to drain the node and then stop it gracefully
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 7410
        runAsGroup: 7410
        fsGroup: 7410  # this group lets the daemon read its key and write to its volume
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:  # if two nodes shared a machine, its failure would cause a loss of quorum
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: vsync}
      initContainers:
        - name: metrics
          restartPolicy: Always  # a sidecar: it starts before the daemon and stops after it
          image: vsync:0.4.0
          command: [vsync, metrics, --listen, "0.0.0.0:9405"]
          ports:
            - {name: metrics, containerPort: 9405}
          resources:
            requests: {cpu: 20m, memory: 128Mi}
            limits: {memory: 128Mi}
          securityContext:
            runAsUser: 65534  # not the daemon's user, which is allowed to change the cluster
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: run, mountPath: /run/vsync, readOnly: true}
      containers:
        - name: vsyncd
          image: vsync:0.4.0
          ports:
            - {name: ring, containerPort: 7410}
            - {name: ring-direct, containerPort: 7410, protocol: UDP}
            - {name: clients, containerPort: 7412}
          lifecycle:
            preStop:  # waits only for locks that cannot be kept
              exec:
                command: [vsync, drain, --timeout, "60"]
          livenessProbe:  # lenient, because a restart loses the locks that are not kept
            httpGet: {path: /livez, port: 9405}
            timeoutSeconds: 3
            periodSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: 9405}
            timeoutSeconds: 3
            periodSeconds: 2
            failureThreshold: 3
          resources:  # no CPU limit, because a throttled node delays all other nodes
            requests: {cpu: 500m, memory: 512Mi}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/vsync, readOnly: true}
            - {name: keys, mountPath: /etc/vsync-keys, readOnly: true}
            - {name: run, mountPath: /run/vsync}
            - {name: state, mountPath: /var/lib/vsync}
      volumes:
        - name: config
          configMap: {name: vsync}
        - name: keys
          secret:
            secretName: vsync
            defaultMode: 288  # 0440; vsyncd refuses a key with the default, 0644
        - name: run
          emptyDir: {medium: Memory}
  volumeClaimTemplates:
    - metadata:
        name: state
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
