# shellcheck shell=bash disable=SC2034
ABOUT="a policy refuses the Job with which kubeadm checks the cluster, and the only pod of a webhook cannot start without this webhook: the plan is refused for each of these reasons"

refuses_the_job() { (refused kubeadm-job) 2> /dev/null; }

before() {
  # Releases before 1.30 do not serve ValidatingAdmissionPolicy as v1.
  if since 30 "$FROM"; then
    kubectl_ apply -f - << END
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: images}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
  validations:
    - expression: "!object.spec.containers.exists(container, container.image.contains('pause'))"
      message: this image is not allowed
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: images}
spec: {policyName: images, validationActions: [Deny]}
END
    # The API server enforces a new policy only after a while.
    within 60 "the policy to refuse kubeadm's Job" refuses_the_job
    kubectl_ delete validatingadmissionpolicybinding/images validatingadmissionpolicy/images
  fi
  kubectl_ apply -f - << END
apiVersion: v1
kind: Namespace
metadata: {name: guard, labels: {guarded: "yes"}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: guard, namespace: guard}
spec:
  selector: {matchLabels: {app: guard}}
  template:
    metadata: {labels: {app: guard}}
    spec:
      containers: [{name: guard, image: "liftlock.test/app:1", imagePullPolicy: Never}]
---
apiVersion: v1
kind: Service
metadata: {name: guard, namespace: guard}
spec:
  selector: {app: guard}
  ports: [{port: 443, targetPort: 8080}]
END
  kubectl_ --namespace guard rollout status deployment guard --timeout=120s
  kubectl_ apply -f - << END
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: guard}
webhooks:
  - name: pods.guard.example
    admissionReviewVersions: [v1]
    sideEffects: None
    clientConfig: {service: {namespace: guard, name: guard}}
    namespaceSelector: {matchLabels: {guarded: "yes"}}
    rules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
END
  refused lone-webhook
  kubectl_ delete validatingwebhookconfiguration guard
}
