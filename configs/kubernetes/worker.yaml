# A program in two pods, only one of which is active at a time. It uses the nodes in vsync.yaml (docs/kubernetes.md).
apiVersion: apps/v1
kind: Deployment
metadata:
  name: worker
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: worker}
  template:
    metadata:
      labels: {app.kubernetes.io/name: worker}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: worker
          image: vsync:0.8.0.dev0
          command: [dlm, run, worker, --, sh, -c, 'echo "working with fence $DLM_FENCE"; exec sleep infinity']
          env:
            - {name: VSYNC_URL, value: "vsync://vsync"}  # the service, whose name has the addresses of all nodes
            - {name: VSYNC_CLIENT_KEY, value: /etc/vsync/worker.key}
          resources:
            requests: {cpu: 50m, memory: 128Mi}
            limits: {memory: 128Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: key, mountPath: /etc/vsync, readOnly: true}
      volumes:
        - name: key
          secret: {secretName: worker, defaultMode: 288}  # 0440
