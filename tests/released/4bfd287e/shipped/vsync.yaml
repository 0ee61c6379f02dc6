# Three nodes for Kubernetes 1.29 or later. See docs/kubernetes.md for instructions.
apiVersion: v1
kind: ConfigMap
metadata:
  name: vsync-config
data:
  vsyncd.toml: |
    [cluster]
    name = "kubernetes"

    # IPv4 and IPv6. The pod's name may still resolve to a previous address, so listen on all addresses.
    [node]
    listen = "[::]:7410"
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
    - {name: join, port: 7413, targetPort: join}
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
  replicas: 3
  podManagementPolicy: Parallel  # the first pod alone would never be ready
  updateStrategy: {type: RollingUpdate}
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
        fsGroup: 7410  # this group lets the daemon write to its volume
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
          image: vsync:0.7.0
          command: [vsync, metrics, --listen, "[::]:9405"]
          ports:
            - {name: metrics, containerPort: 9405}
          resources:
            requests: {cpu: 100m, memory: 128Mi}  # with less, it starts slowly on a busy machine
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
          image: vsync:0.7.0
          command:
            - vsync
            - up
            - --foreground
            - --dir=/etc/vsync
            - --address=$(POD_NAME).vsync  # unlike the pod's IP address, this never changes
            # The service omits pods that have no address. With their names as seeds, a founding waits for them.
            - --seeds=vsync,vsync-0.vsync,vsync-1.vsync,vsync-2.vsync
            - --expect=3
            - --voters=3
            - --remove-after=10m  # for scaling down; three voters always remain
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: VSYNC_SECRET
              valueFrom: {secretKeyRef: {name: vsync-join, key: secret}}
          ports:
            - {name: ring, containerPort: 7410}
            - {name: ring-direct, containerPort: 7410, protocol: UDP}
            - {name: clients, containerPort: 7412}
            - {name: join, containerPort: 7413}
          lifecycle:
            preStop:  # waits only for locks that cannot be kept
              exec:
                command: [vsync, drain, --timeout, "60"]
          # This asks the daemon itself, because /livez also fails when only the sidecar is slow. It passes without a
          # quorum, and is lenient, because a restart loses the locks that are not kept.
          livenessProbe:
            exec:
              command: [vsync, status, --live]
            initialDelaySeconds: 30
            timeoutSeconds: 20
            periodSeconds: 20
            failureThreshold: 3
          readinessProbe:  # a rolling update stops the next pod as soon as this one is ready
            httpGet: {path: /readyz, port: 9405}
            initialDelaySeconds: 35  # until then, DNS caches may give nodes and programs the previous address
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
            - {name: run, mountPath: /run/vsync}
            - {name: state, mountPath: /var/lib/vsync}
      volumes:
        - name: config
          configMap: {name: vsync-config}
        - name: run
          emptyDir: {medium: Memory}
  volumeClaimTemplates:
    - metadata:
        name: state
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
