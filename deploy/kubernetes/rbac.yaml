# The permissions that the coordinator needs to watch UpgradePlan objects: it reads them, writes
# their status and creates events. It needs no other permissions, because the agents upgrade the
# nodes.
apiVersion: v1
kind: ServiceAccount
metadata:
  # The account is in kube-system, where only administrators can start pods that use it.
  name: liftlock-plans
  namespace: kube-system
automountServiceAccountToken: false
---
# The Secret for the service account's token. The cluster fills in the token. Since Kubernetes 1.24,
# the cluster no longer creates this Secret automatically.
apiVersion: v1
kind: Secret
metadata:
  name: liftlock-plans
  namespace: kube-system
  annotations:
    kubernetes.io/service-account.name: liftlock-plans
type: kubernetes.io/service-account-token
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: liftlock-plans
rules:
  - apiGroups: [liftlock.dev]
    resources: [upgradeplans]
    verbs: [get, list]
  - apiGroups: [liftlock.dev]
    resources: [upgradeplans/status]
    verbs: [update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: liftlock-plans
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: liftlock-plans
subjects:
  - kind: ServiceAccount
    name: liftlock-plans
    namespace: kube-system
---
# Kubernetes stores events about cluster-scoped objects in the namespace `default`. Without this
# role, Liftlock cannot create events, but everything else works.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: liftlock-plans
  namespace: default
rules:
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: liftlock-plans
  namespace: default
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: liftlock-plans
subjects:
  - kind: ServiceAccount
    name: liftlock-plans
    namespace: kube-system
