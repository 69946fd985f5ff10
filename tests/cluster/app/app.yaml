# Two replicas behind a Service. A PodDisruptionBudget allows one disruption at a time. A
# terminating pod continues to answer for a while (preStop), until no node sends requests to it. The
# API versions in this file exist in both Kubernetes 1.19 and 1.21.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: app
  namespace: default
spec:
  replicas: 2
  selector:
    matchLabels: {app: app}
  template:
    metadata:
      labels: {app: app}
    spec:
      terminationGracePeriodSeconds: 30
      # A cluster of one worker needs these tolerations, so that the pods can move to a control
      # plane. lib/app.sh removes them if there are more workers.
      tolerations:
        - {key: node-role.kubernetes.io/master, operator: Exists, effect: NoSchedule}
        - {key: node-role.kubernetes.io/control-plane, operator: Exists, effect: NoSchedule}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: app}
      containers:
        - name: app
          image: liftlock.test/app:1
          imagePullPolicy: Never
          # Without a CPU request, the pod gets almost no CPU time while its node is busy, and the
          # client's HTTP calls time out.
          resources: {requests: {cpu: 100m}}
          ports:
            - containerPort: 8080
          readinessProbe:
            httpGet: {path: /, port: 8080}
            periodSeconds: 1
          lifecycle:
            preStop:
              exec:
                command: [sleep, "5"]
---
apiVersion: v1
kind: Service
metadata:
  name: app
  namespace: default
spec:
  type: NodePort
  selector: {app: app}
  ports:
    - {port: 80, targetPort: 8080, nodePort: 30080}
---
apiVersion: policy/v1beta1
kind: PodDisruptionBudget
metadata:
  name: app
  namespace: default
spec:
  minAvailable: 1
  selector:
    matchLabels: {app: app}
